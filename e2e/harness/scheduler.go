//go:build linux

package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// A scheduler makes the packages of a run behave like one: first all serial tests, one at a time,
// and then the parallel tests in a few slots. Each package is a process with its own
// scheduler. They agree through file locks, so a package that crashes blocks no other.
type scheduler struct {
	dir       string
	slots     int
	spare     int // further slots, for times when the running tests only wait
	idleMeter func() (hasRoom func() bool)
	endSerial func() error // runs once

	pending *os.File // shared by the packages that have not finished their serial tests
	running *os.File // exclusive during serial tests, and shared during parallel ones

	mu   sync.Mutex
	held map[string]*os.File // each parallel test's slot, or nil after its release
	idle *os.File            // the right to keep an idle cluster
}

// newScheduler returns a scheduler that keeps its locks in dir, and calls afterSerial between the
// package's serial and parallel tests.
func newScheduler(dir string, slots int, afterSerial func() error) *scheduler {
	s := &scheduler{dir: dir, slots: slots, spare: slots * 2 / 3, idleMeter: newIdleMeter, held: map[string]*os.File{}}
	s.endSerial = sync.OnceValue(func() error { return errors.Join(afterSerial(), s.beginParallel()) })
	return s
}

// beginSerial waits until the given number of packages has started, and no other runs a test. A
// package that started later would have to wait until the slots had emptied.
func (s *scheduler) beginSerial(packages int) (err error) {
	if s.pending, err = s.lock("pending", unix.LOCK_SH); err != nil {
		return err
	}
	if _, err := os.MkdirTemp(s.dir, "started"); err != nil {
		return err
	}

	// A package that does not compile never starts, so go on without it.
	err = cluster.Eventually(context.Background(), 2*time.Minute, func(context.Context) error {
		if started, _ := filepath.Glob(filepath.Join(s.dir, "started*")); len(started) < packages {
			return fmt.Errorf("only %d of %d packages have started", len(started), packages)
		}
		return nil
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, "warning:", err)
	}

	s.running, err = s.lock("running", unix.LOCK_EX)
	return err
}

// beginParallel waits until all packages have finished their serial tests.
func (s *scheduler) beginParallel() error {
	s.running.Close()
	s.pending.Close()
	nonePending, err := s.lock("pending", unix.LOCK_EX)
	if err != nil {
		return err
	}
	defer nonePending.Close()

	s.running, err = s.lock("running", unix.LOCK_SH)
	return err
}

// acquire waits for a free slot and gives it to a parallel test.
func (s *scheduler) acquire(test string) error {
	if err := s.endSerial(); err != nil {
		return err
	}

	// flock cannot wait for one of several files, so the first test in the queue polls. The queue
	// also mixes the packages, of which some mostly wait and others mostly compute.
	first, err := s.lock("queue", unix.LOCK_EX)
	if err != nil {
		return err
	}
	defer first.Close()

	for hasRoom := s.idleMeter(); ; time.Sleep(50 * time.Millisecond) {
		slot, err := s.takeSlot(hasRoom())
		if slot != nil || err != nil {
			s.mu.Lock()
			s.held[test] = slot
			s.mu.Unlock()
			return err
		}
	}
}

// takeSlot returns nil if no further test may start. The caller must be first in the queue.
func (s *scheduler) takeSlot(mayUseSpare bool) (*os.File, error) {
	mustStayFree := s.spare
	if mayUseSpare {
		mustStayFree = 0
	}
	for i := range s.slots + s.spare {
		slot, err := s.lock(fmt.Sprint("slot", i), unix.LOCK_EX|unix.LOCK_NB)
		if errors.Is(err, unix.EWOULDBLOCK) {
			continue
		}
		if err != nil || mustStayFree == 0 {
			return slot, err
		}
		slot.Close()
		mustStayFree--
	}
	return nil, nil
}

// release frees a test's slot, and reports whether the test ever had one.
func (s *scheduler) release(test string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	slot, ok := s.held[test]
	if slot != nil {
		slot.Close()
		s.held[test] = nil
	}
	return ok
}

// mayKeepIdleCluster reports whether this package is the one that keeps a shared cluster between
// tests: the package whose serial tests are running, and afterwards the first that asks.
func (s *scheduler) mayKeepIdleCluster() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if isSerial := len(s.held) == 0; isSerial {
		return true
	}
	if s.idle == nil {
		s.idle, _ = s.lock("idle", unix.LOCK_EX|unix.LOCK_NB)
	}
	return s.idle != nil
}

// lock takes the named lock, which lasts until the file is closed.
func (s *scheduler) lock(name string, how int) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(s.dir, name+".lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		err := unix.Flock(int(f.Fd()), how)
		if err == nil {
			return f, nil
		}
		if !errors.Is(err, unix.EINTR) {
			f.Close()
			return nil, fmt.Errorf("failed to lock %s: %w", f.Name(), err)
		}
	}
}
