package kernel

import (
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

const (
	settingsPollInterval = 250 * time.Millisecond // minimum
	// Polling takes at most 1/settingsShare of the time.
	settingsShare = 50
)

// settingsWatch polls the sysctls that heddle relies on, because the kernel sends notifications for
// few of them.
type settingsWatch struct {
	queue *notifications
	stop  chan struct{}
	done  sync.WaitGroup

	mu      sync.Mutex
	watched map[datapath.NS]watchedSettings // namespaces that were correct when last polled
}

// watchedSettings are the sysctls to poll in an open namespace.
type watchedSettings struct {
	file     *os.File
	settings []sysctl.Setting
}

func newSettingsWatch(queue *notifications) *settingsWatch {
	return &settingsWatch{queue: queue, watched: map[datapath.NS]watchedSettings{}}
}

// watch polls the settings of a namespace until forget is called. The caller keeps ownership of the
// file.
func (w *settingsWatch) watch(ns datapath.NS, p watchedSettings) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.watched[ns] = p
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

func (w *settingsWatch) run() {
	for pause := settingsPollInterval; ; {
		select {
		case <-w.stop:
			return
		case <-time.After(pause):
		}
		begin := time.Now()
		w.poll()
		pause = max(settingsPollInterval, settingsShare*time.Since(begin))
	}
}

// poll queues one event for each namespace in which a setting has changed.
func (w *settingsWatch) poll() {
	w.mu.Lock()
	all := slices.Collect(maps.Keys(w.watched))
	w.mu.Unlock()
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
func (w *settingsWatch) check(ns datapath.NS) (all bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p, exists := w.watched[ns]
	if !exists {
		return true
	}
	err := netns.Visit(p.file, func() error {
		all = !slices.ContainsFunc(p.settings, func(s sysctl.Setting) bool { return !s.Holds() })
		return nil
	})
	if err != nil {
		return true // the namespace is being removed
	}
	if !all {
		delete(w.watched, ns)
	}
	return all
}
