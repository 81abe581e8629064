// Delays fsync and fdatasync with seccomp_unotify(2), which needs Linux 5.19. Unlike a tracer, it
// stops no other system call.

package main

import (
	"log"
	"os"
	"os/exec"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	supervisorCommand = "supervise-syncs"
	// The supervisor's descriptor for notifications: the first one after standard error.
	listener = 3
)

// The kernel's seccomp_notif.
type notification struct {
	id uint64
	_  [72]byte
}

// The kernel's seccomp_notif_resp.
type verdict struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// execWithSlowSyncs replaces this process, so that the caller measures and stops the program itself.
func execWithSlowSyncs(delay time.Duration, command []string) {
	// The filter applies to this thread only.
	runtime.LockOSThread()
	check(unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Without the second flag, each signal would begin the delay again.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	descriptor, _, errno := unix.Syscall(
		unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		log.Fatalf("cannot delay syncs with seccomp: %v", errno)
	}
	supervisor := exec.Command(must(os.Executable()), supervisorCommand, delay.String())
	supervisor.ExtraFiles = []*os.File{os.NewFile(descriptor, "listener")}
	supervisor.Stderr = os.Stderr
	supervisor.SysProcAttr = &unix.SysProcAttr{Pdeathsig: unix.SIGKILL}
	check(supervisor.Start())
	check(unix.Exec(must(exec.LookPath(command[0])), command, os.Environ()))
}

// superviseSyncs lets each sync continue after the delay. Syncs do not wait for each other.
func superviseSyncs(delay time.Duration) {
	for {
		var call notification
		if !control(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) {
			continue
		}
		due := time.Now().Add(delay)
		go func() {
			// Go's timers can be a millisecond late.
			for left := time.Until(due); left > 0; left = time.Until(due) {
				_ = unix.Nanosleep(new(unix.NsecToTimespec(left.Nanoseconds())), nil)
			}
			answer := verdict{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			control(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&answer))
		}()
	}
}

// control returns false if the thread of the sync has stopped waiting.
func control(request uintptr, argument unsafe.Pointer) bool {
	for {
		switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, request, uintptr(argument)); errno {
		case 0, unix.ENOENT:
			return errno == 0
		case unix.EINTR:
		default:
			log.Fatalf("cannot supervise syncs: %v", errno)
		}
	}
}
