// The parts of benchmarks that need etcd's own library, or system calls that safe Rust lacks.
//
//	shared URL PREFIX DURATION   reads a prefix, puts and watches on one connection
//	slow-syncs DELAY PROGRAM …   becomes a program whose syncs take longer
package main

import (
	"log"
	"os"
	"time"
)

func main() {
	switch words := os.Args[1:]; {
	case len(words) == 4 && words[0] == "shared":
		shareConnection(words[1], words[2], must(time.ParseDuration(words[3])))
	case len(words) >= 3 && words[0] == "slow-syncs":
		execWithSlowSyncs(must(time.ParseDuration(words[1])), words[2:])
	case len(words) == 2 && words[0] == supervisorCommand:
		superviseSyncs(must(time.ParseDuration(words[1])))
	default:
		log.Fatal("usage: shared URL PREFIX DURATION | slow-syncs DELAY PROGRAM [ARGUMENT]…")
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
