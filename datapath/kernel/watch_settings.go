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
	settingsPause = 250 * time.Millisecond // between two looks
	// the time that looks take is at most one part of so many
	settingsShare = 50
)

// settingsWatch looks at settings that heddle relies on, again and again: the kernel tells of few.
type settingsWatch struct {
	room *notifications
	stop chan struct{}
	done sync.WaitGroup

	mu     sync.Mutex
	places map[datapath.NS]place // in which they held when last seen
}

// place is an open namespace with its settings.
type place struct {
	file     *os.File
	settings []sysctl.Setting
}

func newSettingsWatch(room *notifications) *settingsWatch {
	return &settingsWatch{room: room, places: map[datapath.NS]place{}}
}

// hold takes over what holds in a namespace, until forget. The file is the caller's.
func (w *settingsWatch) hold(ns datapath.NS, p place) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.places[ns] = p
	if w.stop == nil {
		w.stop = make(chan struct{})
		w.done.Go(w.run)
	}
}

// add takes over more that holds in a namespace, if it has any settings.
func (w *settingsWatch) add(ns datapath.NS, more ...sysctl.Setting) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p, there := w.places[ns]; there {
		p.settings = append(slices.Clip(p.settings), more...)
		w.places[ns] = p
	}
}

func (w *settingsWatch) forget(ns datapath.NS) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.places, ns)
}

// lacks says whether a setting is not among those of a place that has some.
func (w *settingsWatch) lacks(ns datapath.NS, s sysctl.Setting) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	p, there := w.places[ns]
	return there && !slices.Contains(p.settings, s)
}

func (w *settingsWatch) close() {
	if w.stop != nil {
		close(w.stop)
		w.done.Wait()
		w.stop = nil
	}
}

func (w *settingsWatch) run() {
	for pause := settingsPause; ; {
		select {
		case <-w.stop:
			return
		case <-time.After(pause):
		}
		begin := time.Now()
		w.look()
		pause = max(settingsPause, settingsShare*time.Since(begin))
	}
}

// look tells of each place in which a setting holds no more, once.
func (w *settingsWatch) look() {
	w.mu.Lock()
	all := slices.Collect(maps.Keys(w.places))
	w.mu.Unlock()
	var news []datapath.News
	for _, ns := range all {
		if !w.stands(ns) {
			news = append(news, datapath.SettingsNews{NS: ns})
		}
	}
	w.room.add(news, false)
}

// stands says whether all settings of a place hold. One in which they don't is forgotten, until
// somebody has mended it.
func (w *settingsWatch) stands(ns datapath.NS) (all bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p, there := w.places[ns]
	if !there {
		return true
	}
	err := netns.Visit(p.file, func() error {
		all = !slices.ContainsFunc(p.settings, func(s sysctl.Setting) bool { return !s.Holds() })
		return nil
	})
	if err != nil {
		return true // it is on its way out
	}
	if !all {
		delete(w.places, ns)
	}
	return all
}
