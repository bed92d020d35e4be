package netns

import (
	"os"
	"sync"
	"time"
)

// spareDelay is how long after its use a spare is replaced: whoever took it needs the processor and
// the kernel's locks first.
const spareDelay = 15 * time.Millisecond

// Spare keeps one namespace ready, since the kernel takes a millisecond to make one. It has no
// name, and so ends with the process. The zero value has none. One goroutine uses it.
type Spare struct {
	timer  *time.Timer
	making sync.WaitGroup
	ns     *os.File
}

// Make is [Dir.Make] with the namespace that is ready, if one is. It has the next one made.
func (s *Spare) Make(d Dir, name string, prepare func() error) error {
	ns := s.take()
	defer s.replace()
	if ns == nil {
		return d.Make(name, prepare)
	}
	defer ns.Close()
	if err := d.share(); err != nil {
		return err
	}
	if err := Visit(ns, prepare); err != nil {
		return err
	}
	return d.Name(name, ns)
}

// Drop ends the namespace that is ready. There is none until after the next Make.
func (s *Spare) Drop() {
	if ns := s.take(); ns != nil {
		ns.Close()
	}
}

func (s *Spare) take() (ns *os.File) {
	if s.timer != nil && s.timer.Stop() {
		s.making.Done()
	}
	s.making.Wait()
	ns, s.ns = s.ns, nil
	return ns
}

func (s *Spare) replace() {
	s.making.Add(1)
	s.timer = time.AfterFunc(spareDelay, func() {
		defer s.making.Done()
		_ = Temporary(func() (err error) { // the next Make meets the same error, and tells it
			s.ns, err = open("/proc/thread-self/ns/net")
			return err
		})
	})
}
