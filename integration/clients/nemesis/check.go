// The checks of a finished history.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/anishathalye/porcupine"
)

// One key. An operation's input is its call, which also has the result.
var keyModel = porcupine.Model{
	Step: func(before, input, _ any) (bool, any) {
		current, c := before.(record), input.(*call)
		isRight := c.found[c.key] == current && (c.kind != "swap" || c.wrote == (current.revision == c.expected))
		switch {
		case !c.wrote:
			return isRight, current
		case c.kind == "delete":
			return isRight, record{}
		}
		return isRight && c.revision > current.revision, record{c.value, c.revision}
	},
	DescribeOperation: func(input, _ any) string { return input.(*call).String() },
}

// check needs all calls to have ended, and the watchers to be current.
func (h *history) check() error {
	h.Lock()
	defer h.Unlock()
	var linearizable []*call
	var wrongAnswer error
	for _, c := range h.calls {
		revision := h.written[c.value]
		if revision != 0 && c.refusals == c.attempts {
			return fmt.Errorf("violation: a refused write is applied at revision %d: %v", revision, c)
		}
		if c.err != nil {
			// The watchers know the outcome. Open outcomes would make Porcupine's search endless.
			if revision == 0 {
				continue
			}
			c.revision, c.wrote = revision, true
			c.found, c.ended = h.changes[revision-1].after, h.changes[revision].arrived
		}
		wrongAnswer = cmp.Or(wrongAnswer, h.checkAnswer(c))
		if c.kind != "serializable" {
			linearizable = append(linearizable, c)
		}
	}
	return errors.Join(h.linearize(linearizable), checkOrder(linearizable), wrongAnswer, h.checkLeases())
}

// checkAnswer compares an answer with the events up to its revision.
func (h *history) checkAnswer(c *call) error {
	read, written := c.revision, int64(0)
	if c.wrote {
		read, written = c.revision-1, c.revision
	}
	if h.written[c.value] != written {
		return fmt.Errorf("violation: watchers have the revision %d for %v", h.written[c.value], c)
	}
	if c.kind == "serializable" && read < h.first {
		return nil
	}
	keys, isWhole := h.changes[read].after, c.kind == "list" || c.kind == "serializable"
	if c.found[c.key] != keys[c.key] || isWhole && !maps.Equal(c.found, keys) {
		return fmt.Errorf("violation: %v has read %v, but watchers have %v", c, c.found, keys)
	}
	return nil
}

func (h *history) linearize(calls []*call) error {
	byKey := map[string][]porcupine.Operation{}
	for _, c := range calls {
		if strings.HasPrefix(c.key, "key/") {
			began, ended := c.began.Sub(calls[0].began), c.ended.Sub(calls[0].began)
			// The client only chooses the row in the picture.
			operation := porcupine.Operation{ClientId: len(byKey[c.key]) % 16, Input: c, Call: int64(began), Return: int64(ended)}
			byKey[c.key] = append(byKey[c.key], operation)
		}
	}
	for key, operations := range byKey {
		keyModel.Init = func() any { return h.changes[h.first].after[key] }
		result, details := porcupine.CheckOperationsVerbose(keyModel, operations, patience)
		if result != porcupine.Ok {
			return errors.Join(
				fmt.Errorf("violation: Porcupine finds no order for %s (%s): see porcupine.html", key, result),
				porcupine.VisualizePath(keyModel, details, filepath.Join(*folder, "porcupine.html")))
		}
	}
	return nil
}

// checkOrder checks across keys that no call has an older revision than one that ended before it.
func checkOrder(calls []*call) error {
	ended := slices.SortedFunc(slices.Values(calls), func(a, b *call) int { return a.ended.Compare(b.ended) })
	newest := &call{}
	for _, c := range calls {
		for ; len(ended) > 0 && ended[0].ended.Before(c.began); ended = ended[1:] {
			if ended[0].revision > newest.revision {
				newest = ended[0]
			}
		}
		if c.revision < newest.revision || c.wrote && c.revision == newest.revision {
			return fmt.Errorf("violation: the revision goes back: %v began after the end of %v", c, newest)
		}
	}
	return nil
}

func (h *history) checkLeases() error {
	for key, until := range h.promised {
		if deleted, found := h.deleted[key]; found && deleted.Before(until) {
			return fmt.Errorf("violation: the lease of %s has ended %v early", key, until.Sub(deleted))
		}
	}
	return nil
}
