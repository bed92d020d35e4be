package hook

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

const (
	Timeout = 3 * time.Minute // limits one run

	leaveAfter  = 10 * time.Second // without being ready
	returnAfter = time.Minute      // of being ready
	warmUp      = 20 * time.Second // for a manager's gossip to find the nodes
	publishTime = 5 * time.Second  // for the managers to publish their hooks after the first label
	cacheTime   = 90 * time.Second // for DNS caches to drop a record with a TTL of 60 seconds

	firstRetry = 5 * time.Second
	maxRetry   = 2 * time.Minute
	interval   = 5 * time.Minute
)

// Leadership is a manager's view of Raft. A run must end when it changes.
type Leadership struct {
	Term      uint64
	HasLeader bool
	IsLeader  bool
}

// Observation is what a manager knows at one moment.
type Observation struct {
	At   time.Time
	Self overlay.NodeID
	Leadership
	Nodes     map[overlay.NodeID]overlay.Node
	Ready     map[overlay.NodeID]bool
	Installed map[overlay.NodeID][]string // the hooks that each manager can run, if that is known
}

// Schedule is one manager's state of all hooks. Followers keep it too, so that a new leader knows for how
// long each node has been up or down. The zero value is ready to use.
type Schedule struct {
	last            Observation
	warmAt          time.Time // the end of the warm-up
	leaderlessSince time.Time
	nodes           map[overlay.NodeID]presence
	hooks           map[string]*hookState
}

// targets has the label value of each node that serves.
type targets map[overlay.NodeID]string

// values returns a hook's arguments. Nodes behind one address share a value.
func (t targets) values() []string { return slices.Compact(slices.Sorted(maps.Values(t))) }

// presence is a node's readiness without its flapping.
type presence struct {
	isReady bool
	since   time.Time // when isReady changed
	isUp    bool
}

// hookState is one hook's state under the current leadership.
type hookState struct {
	created, changed time.Time // changed is the start of the first run with wanted
	wanted           targets
	isOutdated       bool // no run has started since wanted changed

	running           targets // nil between runs
	started, finished time.Time
	retry             time.Duration // 0 unless the last run failed
	failure           string

	announced                 targets // by the last successful run
	firstSuccess, lastSuccess time.Time
	// withdrawn has the time of the first successful run without a node, or zero while the provider may have it.
	withdrawn map[overlay.NodeID]time.Time
}

// Observe advances the schedule to o.At.
func (s *Schedule) Observe(o Observation) {
	// A manager that had no leader for long was probably cut off itself, and has seen healthy nodes fail.
	wasCutOff := !s.leaderlessSince.IsZero() && o.At.Sub(s.leaderlessSince) >= leaveAfter
	if s.warmAt.IsZero() || wasCutOff {
		s.warmAt = o.At.Add(warmUp)
	}
	if s.leaderlessSince = cmp.Or(s.leaderlessSince, o.At); o.HasLeader {
		s.leaderlessSince = time.Time{}
	}
	if o.Leadership != s.last.Leadership {
		s.hooks = nil // another leader may have announced anything
	}
	s.last = o

	nodes, wanted := map[overlay.NodeID]presence{}, map[string]targets{}
	for id, n := range o.Nodes {
		values, _ := Labels(n.Labels)
		for name, value := range values {
			nodes[id] = s.presenceOf(id)
			if wanted[name] == nil {
				wanted[name] = targets{}
			}
			if nodes[id].isUp && n.Availability != overlay.Drain {
				wanted[name][id] = value
			}
		}
	}

	hooks := map[string]*hookState{}
	for name, serving := range wanted {
		h := cmp.Or(s.hooks[name], &hookState{created: o.At, withdrawn: map[overlay.NodeID]time.Time{}})
		if !maps.Equal(h.wanted, serving) {
			h.wanted, h.isOutdated = serving, true
		}
		hooks[name] = h
	}
	s.nodes, s.hooks = nodes, hooks
}

func (s *Schedule) presenceOf(id overlay.NodeID) presence {
	now, isReady := s.last.At, s.last.Ready[id]
	p, isKnown := s.nodes[id]
	if !isKnown || p.isReady != isReady {
		p.isReady, p.since = isReady, now
	}

	switch lasted := now.Sub(p.since); {
	case isReady && (!isKnown || s.isStarting() || lasted >= returnAfter):
		p.isUp = true
	case !isReady && lasted >= leaveAfter:
		p.isUp = false
	}
	return p
}

func (s *Schedule) isStarting() bool { return s.last.At.Before(s.warmAt) }

func (s *Schedule) isInstalled(name string) bool {
	return slices.Contains(s.last.Installed[s.last.Self], name)
}

// IsIdle reports whether no node has a valid hook label, so that no timer runs.
func (s *Schedule) IsIdle() bool { return len(s.hooks) == 0 }

// Due returns the hooks to start now.
func (s *Schedule) Due() (names []string) {
	for name, h := range s.hooks {
		if s.canStart(name) && !s.last.At.Before(h.next()) {
			names = append(names, name)
		}
	}
	return names
}

func (s *Schedule) canStart(name string) bool {
	h := s.hooks[name]
	return h != nil && s.last.IsLeader && !s.isStarting() && s.isInstalled(name) && h.running == nil && len(h.wanted) > 0
}

// next returns the time of the next run.
func (h *hookState) next() time.Time {
	switch {
	case h.isOutdated:
		return time.Time{}
	case h.retry > 0:
		return h.finished.Add(h.retry)
	}
	// Providers accept no fencing token, so only a later run can undo a former leader's late request.
	for _, after := range []time.Duration{30 * time.Second, Timeout} {
		if at := h.changed.Add(after); h.started.Before(at) {
			return at
		}
	}
	return h.started.Add(interval)
}

// Start records that a hook runs, whether it is due or not, and returns its arguments. It returns nil if this
// manager must not run the hook now.
func (s *Schedule) Start(name string) []string {
	if !s.canStart(name) {
		return nil
	}

	h := s.hooks[name]
	if h.isOutdated {
		h.changed, h.isOutdated = s.last.At, false
	}
	h.running, h.started = h.wanted, s.last.At
	for id := range h.running {
		h.withdrawn[id] = time.Time{} // even a run that fails may announce it
	}
	return h.running.values()
}

// Finish records the end of a run. failure is empty after a success.
func (s *Schedule) Finish(name string, at time.Time, failure string) {
	h := s.hooks[name]
	if h == nil || h.running == nil { // the leadership or the labels that started it are gone
		return
	}

	ran := h.running
	h.running, h.finished, h.failure = nil, at, failure
	if failure != "" {
		h.retry = min(max(2*h.retry, firstRetry), maxRetry)
		return
	}
	h.retry, h.announced, h.firstSuccess, h.lastSuccess = 0, ran, cmp.Or(h.firstSuccess, at), at
	for id, since := range h.withdrawn {
		if ran[id] == "" && since.IsZero() {
			h.withdrawn[id] = at
		}
	}
}

// Of returns the state of each hook that a node has a valid label for, or that has announced it.
func (s *Schedule) Of(n overlay.Node) map[string]overlay.NodeHook {
	all, seen := map[string]overlay.NodeHook{}, s.last.Nodes[n.ID]
	values, _ := Labels(n.Labels)
	for name := range values {
		all[name] = overlay.NodeHook{Undecided: true}
	}
	for name, h := range s.hooks {
		since, wasListed := h.withdrawn[n.ID]
		if !wasListed {
			since = h.firstSuccess // a former leader may have announced it until then
		}
		state := overlay.NodeHook{
			Undecided: s.isStarting() || seen.Availability != n.Availability || !maps.Equal(seen.Labels, n.Labels),
			Serves:    h.wanted[n.ID] != "", Failing: h.failure != "" || !s.isInstalled(name),
			Withdrawn: !since.IsZero(), Cached: s.last.At.Sub(since) < cacheTime,
		}
		if h.announced[n.ID] != "" {
			state.Announced = h.lastSuccess
		} else if values[name] == "" {
			continue
		}
		all[name] = state
	}
	return all
}

// Problems returns the invalid labels, the managers that lack a hook and, on the leader, the hooks that fail.
// whyMissing explains why this manager cannot run a hook.
func (s *Schedule) Problems(whyMissing func(name string) error) (all []problem.Problem) {
	for _, n := range s.last.Nodes {
		if _, invalid := Labels(n.Labels); len(invalid) > 0 {
			key := slices.Min(invalid) // the list has one entry for a node and a code
			all = append(all, problem.New(problem.InvalidLabel, problem.Node(n.Name), "invalid label %q, so node %s is not announced", key+"="+n.Labels[key], n.Name).
				Fix("use letters, digits, _ and - in the hook's name, also .:, in the value, and no leading dash"))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.hooks)) {
		h, self := s.hooks[name], s.last.Nodes[s.last.Self].Name
		if h.failure != "" {
			all = append(all, problem.New(problem.HookFailing, problem.Subject{}, "hook %s failed on %s: %s", name, self, h.failure).
				Fix("correct the cause, and run `heddle hook run %s` on %s", name, self))
		}

		for id, installed := range s.last.Installed {
			switch manager := s.last.Nodes[id].Name; {
			case slices.Contains(installed, name):
			case id == s.last.Self:
				if err := whyMissing(name); err != nil {
					all = append(all, problem.FromMessages(problem.HookMissing, problem.Node(self), fmt.Sprintf("manager %s cannot run hook %s: %v", self, name, err))...)
				}
			case s.last.At.Sub(h.created) >= publishTime:
				all = append(all, problem.New(problem.HookMissing, problem.Node(manager), "manager %s cannot run hook %s", manager, name).
					Fix("install the hook there and run `heddle hook run %s`", name))
			}
		}
	}
	return all
}
