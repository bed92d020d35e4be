package netns

import (
	"os"
	"sync"
	"time"
)

// spareDelay is how long to wait before replacing a used spare, so that the caller that took it
// does not compete for the CPU and the kernel's locks.
const spareDelay = 15 * time.Millisecond

// Spare keeps one namespace ready, because creating one takes about a millisecond. The spare has no
// name, so it disappears with the process. The zero value has no spare yet. A Spare is not safe for
// concurrent use.
type Spare struct {
	timer    *time.Timer
	creating sync.WaitGroup
	ns       *os.File
}

// Make is like [Dir.Make] but uses the spare if there is one, and schedules its replacement.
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

// Drop destroys the spare. There is none until after the next Make.
func (s *Spare) Drop() {
	if ns := s.take(); ns != nil {
		ns.Close()
	}
}

func (s *Spare) take() (ns *os.File) {
	if s.timer != nil && s.timer.Stop() {
		s.creating.Done()
	}
	s.creating.Wait()
	ns, s.ns = s.ns, nil
	return ns
}

func (s *Spare) replace() {
	s.creating.Add(1)
	s.timer = time.AfterFunc(spareDelay, func() {
		defer s.creating.Done()
		_ = Temporary(func() (err error) { // the next Make hits the same error and reports it
			s.ns, err = open(currentPath)
			return err
		})
	})
}
