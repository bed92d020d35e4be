package kernel

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestWireGuardPollSurvivesFailedDial(t *testing.T) {
	testenv.NeedRoot(t)
	synctest.Test(t, func(t *testing.T) {
		file, err := os.Open(os.DevNull) // not a namespace, so the first dial fails
		must(t, err)
		defer file.Close()

		var link rtnl.Link
		link.Name, link.Kind = "wg-absent", string(datapath.WireGuard)
		w := &watcher{file: file, queue: newNotifications(), closed: make(chan struct{}), links: map[int32]rtnl.Link{1: link}}
		defer w.readers.Wait()
		defer close(w.closed)
		w.mu.Lock()
		w.startPollingWireGuard()
		w.mu.Unlock()
		synctest.Wait()
		if len(w.queue.ready) > 0 {
			t.Fatal("a device was reported without a client")
		}

		ns, err := os.Open("/proc/self/ns/net")
		must(t, err)
		defer ns.Close()
		must(t, unix.Dup3(int(ns.Fd()), int(file.Fd()), unix.O_CLOEXEC))
		time.Sleep(wireGuardPollInterval)
		synctest.Wait()
		if len(w.queue.ready) == 0 {
			t.Error("the device was not polled again")
		}
	})
}
