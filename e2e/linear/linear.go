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

// Op is a client operation.
type Op string

const (
	Create  Op = "create"
	Remove  Op = "remove"
	Inspect Op = "inspect"
	Lease   Op = "lease" // acquires addresses, which are never released
)

// Outcome is how a call ended.
type Outcome string

const (
	Done    Outcome = "done"
	Refused Outcome = "refused" // Create: the name is taken. Remove: there is no such object
	Unknown Outcome = "unknown" // may take effect now, later or never
)

// Call is one request and its response.
type Call struct {
	Client     int
	Op         Op
	Name       string // the object's kind and name
	ID         string // Create: the new ID, if the client knows it. Remove: the ID to remove
	Outcome    Outcome
	ResultID   string   // the ID created or found, or "". Lease: the node
	Resources  []string // exclusive resources: a VNI, subnets, addresses
	Begin, End time.Duration
}

func (c Call) String() string {
	return fmt.Sprintf("%8s to %8s: client %d: %s %s %s: %s %s %s", c.Begin.Round(time.Microsecond),
		c.End.Round(time.Microsecond), c.Client, c.Op, c.Name, c.ID, c.Outcome, c.ResultID,
		strings.Join(c.Resources, " "))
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
		if c.Outcome != Unknown {
			answered++
		}
	}
	return len(h.calls), answered
}

// checkTimeout limits the search for a linearization of one name's calls.
const checkTimeout = 20 * time.Second

// Verify returns an error that describes every inconsistency in the history.
func (h *History) Verify() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	byName := map[string][]Call{}
	for _, c := range h.calls {
		if c.Op != Lease && !(c.Op == Inspect && c.Outcome == Unknown) {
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
		if c.Outcome == Unknown {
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
		case c.Op == Inspect && is == someID && c.ResultID != "":
			return true, c.ResultID
		case c.Op == Inspect:
			return is == c.ResultID, is
		case c.Op == Create && c.Outcome == Refused:
			return is != "", is
		case c.Op == Create && c.Outcome == Done:
			return is == "", c.ResultID
		case c.Op == Create && is == "":
			return true, cmp.Or(c.ID, someID)
		case c.Op == Remove && c.Outcome == Refused:
			return is != c.ID, is
		case c.Op == Remove && c.Outcome == Done:
			return is == c.ID, ""
		case c.Op == Remove && is == c.ID:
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
		if c.Outcome == Done && c.ResultID != "" {
			s, known := out[c.ResultID]
			if !known {
				s = span{c.End, math.MaxInt64}
			}
			out[c.ResultID] = span{min(s.from, c.End), s.to}
		}
	}
	for _, c := range h.calls {
		if s, known := out[c.ID]; known && c.Op == Remove {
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
		for _, resource := range c.Resources {
			if holders[resource] == nil {
				holders[resource] = map[string]bool{}
			}
			if holders[resource][c.ResultID] {
				continue
			}
			for other := range holders[resource] {
				a, b := spans[c.ResultID], spans[other]
				if a.from < b.to && b.from < a.to {
					errs = append(errs,
						fmt.Errorf("%s was given to %s and to %s", resource, other, c.ResultID))
				}
			}
			holders[resource][c.ResultID] = true
		}
	}
	return errors.Join(errs...)
}

// resurrections finds objects that were seen after their removal.
func (h *History) resurrections() error {
	gone := map[string]time.Duration{}
	for _, c := range h.calls {
		if c.Op == Remove && c.Outcome == Done {
			gone[c.ID] = c.End
		}
	}
	var errs []error
	for _, c := range h.calls {
		if end, was := gone[c.ResultID]; was && c.Begin > end {
			errs = append(errs,
				fmt.Errorf("%s came back after its removal at %s: %s", c.ResultID, end, c))
		}
	}
	return errors.Join(errs...)
}
