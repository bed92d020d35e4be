package kernel

import (
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
	"github.com/heddle-net/heddle/internal/wake"
)

const (
	settingsPollInterval = 5 * time.Second
	settingsPollBatch    = 4 // namespaces per poll
	// settingsSettle is the delay after a notification. It merges bursts, and lets heddle finish
	// its own changes.
	settingsSettle = 200 * time.Millisecond
)

// settingsWatch reports changes to the sysctls that heddle relies on. It checks a namespace when
// the kernel sends a netconf notification there. Those cover only forwarding and rp_filter, so it
// also polls a few namespaces at a time. That is enough to notice that loading br_netfilter has
// changed all of them, because one difference makes the reconciler read everything.
type settingsWatch struct {
	queue    *notifications
	interval time.Duration // between polls
	notified wake.Signal
	stop     chan struct{}
	done     sync.WaitGroup

	mu      sync.Mutex
	watched map[datapath.NS]watchedSettings // namespaces that were correct when last checked
	suspect map[datapath.NS]bool            // those to check after settingsSettle
	due     []datapath.NS                   // those that the current round of polls has not reached
}

// watchedSettings are the sysctls to check in an open namespace.
type watchedSettings struct {
	file     *os.File
	settings []sysctl.Setting
}

func newSettingsWatch(queue *notifications) *settingsWatch {
	return &settingsWatch{
		queue: queue, interval: settingsPollInterval, notified: wake.New(),
		watched: map[datapath.NS]watchedSettings{}, suspect: map[datapath.NS]bool{},
	}
}

// watch watches the settings of a namespace until forget is called. The caller keeps ownership of the
// file.
func (w *settingsWatch) watch(ns datapath.NS, next watchedSettings) {
	w.mu.Lock()
	defer w.mu.Unlock()

	// A notification since the caller's own check may have been ignored.
	if !slices.Equal(w.watched[ns].settings, next.settings) {
		w.suspect[ns] = true
		w.notified.Send()
	}
	w.watched[ns] = next

	if w.stop == nil {
		w.stop = make(chan struct{})
		w.done.Go(w.run)
	}
}

// add adds settings to a namespace that is already watched.
func (w *settingsWatch) add(ns datapath.NS, more ...sysctl.Setting) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p, exists := w.watched[ns]; exists {
		p.settings = append(slices.Clip(p.settings), more...)
		w.watched[ns] = p
	}
}

func (w *settingsWatch) forget(ns datapath.NS) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.watched, ns)
}

// lacks reports whether a namespace is watched, but not for s.
func (w *settingsWatch) lacks(ns datapath.NS, s sysctl.Setting) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	p, exists := w.watched[ns]
	return exists && !slices.Contains(p.settings, s)
}

func (w *settingsWatch) close() {
	if w.stop != nil {
		close(w.stop)
		w.done.Wait()
		w.stop = nil
	}
}

// recheck schedules a check of a namespace in which a setting may have changed.
func (w *settingsWatch) recheck(ns datapath.NS) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, exists := w.watched[ns]; exists {
		w.suspect[ns] = true
		w.notified.Send()
	}
}

func (w *settingsWatch) run() {
	var settled <-chan time.Time
	for poll := wake.Tick(w.interval); ; {
		select {
		case <-w.stop:
			return
		case <-w.notified:
			if settled == nil {
				settled = time.After(settingsSettle)
			}
		case <-settled:
			settled = nil
			w.report(w.takeSuspects())
		case <-poll:
			poll = wake.Tick(w.interval)
			w.report(w.nextBatch())
		}
	}
}

func (w *settingsWatch) takeSuspects() []datapath.NS {
	w.mu.Lock()
	defer w.mu.Unlock()
	defer clear(w.suspect)
	return slices.Collect(maps.Keys(w.suspect))
}

// nextBatch returns the namespaces to poll, so that each has its turn.
func (w *settingsWatch) nextBatch() (batch []datapath.NS) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.due = slices.DeleteFunc(w.due, func(ns datapath.NS) bool { return w.watched[ns].settings == nil })
	if len(w.due) == 0 {
		w.due = slices.SortedFunc(maps.Keys(w.watched), func(a, b datapath.NS) int {
			return strings.Compare(a.Path, b.Path)
		})
	}

	n := min(len(w.due), settingsPollBatch)
	batch, w.due = slices.Clone(w.due[:n]), w.due[n:]
	return batch
}

// report queues one event for each of the namespaces in which a setting has changed.
func (w *settingsWatch) report(all []datapath.NS) {
	var events []datapath.Event
	for _, ns := range all {
		if !w.check(ns) {
			events = append(events, datapath.SysctlEvent{NS: ns})
		}
	}
	w.queue.add(events, false)
}

// check reports whether all settings of a namespace are correct. If not, the namespace is no longer
// watched until it has been repaired.
func (w *settingsWatch) check(ns datapath.NS) (allSet bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p, exists := w.watched[ns]
	if !exists {
		return true
	}

	err := netns.Visit(p.file, func() error {
		allSet = !slices.ContainsFunc(p.settings, func(s sysctl.Setting) bool { return !s.IsSetOrAbsent() })
		return nil
	})
	if err != nil {
		return true // the namespace is being removed
	}
	if !allSet {
		delete(w.watched, ns)
	}
	return allSet
}
