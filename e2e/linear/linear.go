// Package linear checks that the responses clients received during faults are linearizable. There
// must be an order of the calls, each taking effect between its start and end, in which a
// fault-free cluster would have responded the same. This rules out lost writes and stale reads.
package linear

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// Verb is a client operation.
type Verb string

const (
	Create  Verb = "create"
	Remove  Verb = "remove"
	Inspect Verb = "inspect"
	Lease   Verb = "lease" // acquires addresses, which are never released
)

// Answer is the outcome of a call.
type Answer string

const (
	Done    Answer = "done"
	Refused Answer = "refused" // Create: the name is taken. Remove: there is no such object
	Unknown Answer = "unknown" // may take effect now, later or never
)

// Call is one request and its response.
type Call struct {
	Client     int
	Do         Verb
	Name       string // the object's kind and name
	ID         string // Create: the new ID, if the client knows it. Remove: the ID to remove
	Answer     Answer
	Got        string   // the ID created or found, or "". Lease: the node
	Has        []string // exclusive resources: a VNI, subnets, addresses
	Begin, End time.Duration
}

func (c Call) String() string {
	return fmt.Sprintf("%8s to %8s: client %d: %s %s %s: %s %s %s", c.Begin.Round(time.Microsecond),
		c.End.Round(time.Microsecond), c.Client, c.Do, c.Name, c.ID, c.Answer, c.Got,
		strings.Join(c.Has, " "))
}

// History records the calls of all clients. The zero value is ready to use, and it is safe for
// concurrent use.
type History struct {
	mu    sync.Mutex
	calls []Call
}

// Add records a call that has completed or been abandoned.
func (h *History) Add(c Call) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.calls = append(h.calls, c)
}

// Len returns the number of calls, and the number with a known outcome.
func (h *History) Len() (all, answered int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.calls {
		if c.Answer != Unknown {
			answered++
		}
	}
	return len(h.calls), answered
}

// checkTimeout limits the search for a linearization of one name's calls.
const checkTimeout = 20 * time.Second

// Judge returns an error that describes every inconsistency in the history.
func (h *History) Judge() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	byName := map[string][]Call{}
	for _, c := range h.calls {
		if c.Do != Lease && !(c.Do == Inspect && c.Answer == Unknown) {
			byName[c.Name] = append(byName[c.Name], c)
		}
	}
	errs := []error{h.doubleAllocations(), h.resurrections()}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		errs = append(errs, linearizable(name, byName[name]))
	}
	return errors.Join(errs...)
}

// linearizable searches for a linearization of the calls for one name.
func linearizable(name string, calls []Call) error {
	var ops []porcupine.Operation
	for _, c := range calls {
		end := int64(c.End)
		if c.Answer == Unknown {
			end = math.MaxInt64
		}
		ops = append(ops,
			porcupine.Operation{ClientId: c.Client, Input: c, Call: int64(c.Begin), Return: end})
	}
	switch porcupine.CheckOperationsTimeout(model, ops, checkTimeout) {
	case porcupine.Ok:
		return nil
	case porcupine.Illegal:
		return fmt.Errorf("the history of %s is not linearizable:\n%s", name, list(calls))
	default:
		return fmt.Errorf("timed out checking %d calls for %s", len(calls), name)
	}
}

func list(calls []Call) string {
	var b strings.Builder
	for _, c := range slices.SortedFunc(slices.Values(calls), func(a, b Call) int {
		return cmp.Compare(a.Begin, b.Begin)
	}) {
		fmt.Fprintln(&b, c)
	}
	return b.String()
}

// someID stands for the ID of an object created by a call with an unknown outcome.
const someID = "?"

// model is the sequential specification for one name. Its state is the ID of the object with that
// name, or "".
var model = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		is, c := state.(string), input.(Call)
		switch {
		case c.Do == Inspect && is == someID && c.Got != "":
			return true, c.Got
		case c.Do == Inspect:
			return is == c.Got, is
		case c.Do == Create && c.Answer == Refused:
			return is != "", is
		case c.Do == Create && c.Answer == Done:
			return is == "", c.Got
		case c.Do == Create && is == "":
			return true, cmp.Or(c.ID, someID)
		case c.Do == Remove && c.Answer == Refused:
			return is != c.ID, is
		case c.Do == Remove && c.Answer == Done:
			return is == c.ID, ""
		case c.Do == Remove && is == c.ID:
			return true, ""
		}
		return true, is // a call with an unknown outcome that had no effect
	},
}

// span is the interval in which an object certainly existed.
type span struct{ from, to time.Duration }

// spans returns the span of each object, by ID.
func (h *History) spans() map[string]span {
	out := map[string]span{}
	for _, c := range h.calls {
		if c.Answer == Done && c.Got != "" {
			s, known := out[c.Got]
			if !known {
				s = span{c.End, math.MaxInt64}
			}
			out[c.Got] = span{min(s.from, c.End), s.to}
		}
	}
	for _, c := range h.calls {
		if s, known := out[c.ID]; known && c.Do == Remove {
			out[c.ID] = span{s.from, min(s.to, c.Begin)}
		}
	}
	return out
}

// doubleAllocations finds resources that two objects held at the same time.
func (h *History) doubleAllocations() error {
	spans, holders := h.spans(), map[string]map[string]bool{}
	var errs []error
	for _, c := range h.calls {
		for _, thing := range c.Has {
			if holders[thing] == nil {
				holders[thing] = map[string]bool{}
			}
			if holders[thing][c.Got] {
				continue
			}
			for other := range holders[thing] {
				a, b := spans[c.Got], spans[other]
				if a.from < b.to && b.from < a.to {
					errs = append(errs,
						fmt.Errorf("%s was given to %s and to %s", thing, other, c.Got))
				}
			}
			holders[thing][c.Got] = true
		}
	}
	return errors.Join(errs...)
}

// resurrections finds objects that were seen after their removal.
func (h *History) resurrections() error {
	gone := map[string]time.Duration{}
	for _, c := range h.calls {
		if c.Do == Remove && c.Answer == Done {
			gone[c.ID] = c.End
		}
	}
	var errs []error
	for _, c := range h.calls {
		if end, was := gone[c.Got]; was && c.Begin > end {
			errs = append(errs,
				fmt.Errorf("%s came back after its removal at %s: %s", c.Got, end, c))
		}
	}
	return errors.Join(errs...)
}
