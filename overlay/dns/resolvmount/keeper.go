//go:build linux

package resolvmount

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/heddle-net/heddle/internal/lasting"
)

// Keeper restores the mounts of workloads whenever the host replaces a file below them. Its methods
// must not be called concurrently.
type Keeper struct {
	Log *slog.Logger

	namespaces atomic.Pointer[[]string]
	watcher    *watcher // nil until there is a namespace
	running    sync.WaitGroup
}

// Keep sets the names of the network namespaces whose processes get their mounts back. If it fails,
// the caller should try again.
func (k *Keeper) Keep(namespaces []string) (err error) {
	k.namespaces.Store(&namespaces)
	if k.watcher != nil || len(namespaces) == 0 {
		return nil
	}

	if k.watcher, err = newWatcher(append([]string{resolvConf}, hostSockets...)); err != nil {
		return err
	}
	k.running.Go(k.run)
	return nil
}

// maxPasses limits the passes after one change, in case processes keep exiting during them.
const maxPasses = 5

// run starts with a pass, because a file may have been replaced while the daemon was down.
func (k *Keeper) run() {
	for {
		lasting.Set(k.Log,
			"workloads may lose heddle's DNS when the host's resolv.conf is replaced; raise fs.inotify.max_user_watches, and restart the daemon",
			k.watcher.update())
		for range maxPasses {
			if k.restoreAll() {
				break
			}
		}
		if !k.watcher.wait() {
			return
		}
	}
}

// restoreAll reports false if a process exited meanwhile; its mount namespace may have others.
func (k *Keeper) restoreAll() (complete bool) {
	complete = true
	for _, e := range Find(*k.namespaces.Load()) {
		switch err := e.restore(); {
		case errors.Is(err, errGone):
			complete = false
		case err != nil:
			k.Log.Warn("failed to restore a workload's resolv.conf; restart its process",
				"workload", e.Namespace, "pid", e.PID, "err", err)
		default:
			k.Log.Info("restored a workload's resolver configuration", "workload", e.Namespace, "pid", e.PID)
		}
	}
	return complete
}

// Close stops the Keeper. The mounts stay.
func (k *Keeper) Close() {
	if k.watcher != nil {
		k.watcher.close()
		k.running.Wait()
	}
}
