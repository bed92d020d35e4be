//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
)

// Between two tries to run a manager that has ended.
const (
	againMin = time.Second
	againMax = 8 * time.Second
)

// work is the manager whenever one can run, and gives the answers of a worker in between; l is for
// them while there is no manager that can.
func (r *role) work(
	ctx context.Context, to overlay.Role, manager *cluster.Manager, l net.Listener,
) {
	for pause := againMin; ; pause = min(2*pause, againMax) {
		if l != nil {
			manager = r.standIn(ctx, to, manager, l, pause)
		}
		if manager == nil {
			return
		}
		begun := time.Now()
		err := manager.Run(ctx)
		if ctx.Err() != nil {
			return
		}
		if time.Since(begun) > time.Minute {
			pause = againMin / 2
		}
		r.has(nil, err)
		manager, l = nil, r.m.port.Listener(pki.ALPNAPI)
	}
}

// standIn gives the answers of a worker until ctx ends, or there is a manager that can run.
func (r *role) standIn(
	ctx context.Context, to overlay.Role, manager *cluster.Manager, l net.Listener,
	pause time.Duration,
) *cluster.Manager {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var begun sync.WaitGroup
	if to == overlay.Manager {
		begun.Go(func() {
			if manager = r.begin(ctx, manager, pause); manager != nil {
				stop()
			}
		})
	}
	err := cluster.ServeWorker(ctx, l, r.m.cred, r.m.core.hello(), holderOf{r.m.membership.shown, r.m}, r.m.log)
	if err != nil && ctx.Err() == nil {
		r.m.log.Error("answer on the control port", "err", err)
	}
	begun.Wait()
	return manager
}

// begin returns a manager that can run, or nil when ctx has ended.
func (r *role) begin(
	ctx context.Context, manager *cluster.Manager, pause time.Duration,
) *cluster.Manager {
	for ctx.Err() == nil {
		if manager != nil {
			err := manager.Admit(ctx)
			if err == nil {
				return manager
			}
			if ctx.Err() != nil {
				break
			}
			_ = manager.Close() // it holds nothing yet
			r.has(nil, err)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}
		pause = min(2*pause, againMax)
		var err error
		if manager, err = r.reopen(ctx); ctx.Err() == nil {
			r.has(manager, err)
		}
	}
	if manager != nil {
		_ = manager.Close()
	}
	return nil
}

// reopen opens the manager when the disk takes writes. It does not wait for one that hangs.
func (r *role) reopen(ctx context.Context) (*cluster.Manager, error) {
	type opened struct {
		manager *cluster.Manager
		err     error
	}
	done := make(chan opened, 1)
	go func() { // ends when the disk answers
		if err := disk.Writable(r.m.core.cfg.DataDir); err != nil {
			done <- opened{nil, fmt.Errorf("the disk takes no writes: %w", err)}
			return
		}
		if err := raftnode.Rewrite(r.m.core.raftDir()); err != nil {
			done <- opened{nil, err}
			return
		}
		manager, err := r.open()
		if errors.Is(err, raftnode.ErrLost) && r.others() {
			manager, err = r.anew(ctx, err)
		}
		done <- opened{manager, err}
	}()
	select {
	case o := <-done:
		return o.manager, o.err
	case <-ctx.Done():
		go func() {
			if o := <-done; o.manager != nil {
				_ = o.manager.Close()
			}
		}()
		return nil, ctx.Err()
	}
}

// anew begins without the log that was lost, which it puts aside when the others lead: as long as
// nobody does, it may be the best that there is. Of two managers none leads without this one.
func (r *role) anew(ctx context.Context, lost error) (*cluster.Manager, error) {
	m := r.m
	if len(m.client.Managers()) > 2 {
		_, err := m.client.ManagerForgot(ctx)
		if err != nil && overlay.KindOf(err) != overlay.NotFound {
			return nil, fmt.Errorf("%w; it waits for the others, who may have it: %w", lost, err)
		}
	}
	if err := failpoint.At("return/demoted"); err != nil {
		return nil, err
	}
	aside, err := disk.PutAside(m.core.raftDir(), time.Now())
	if err == nil {
		err = failpoint.At("return/aside")
	}
	if err != nil {
		return nil, errors.Join(lost, err)
	}
	m.log.Error("the managers' log on this node is put aside; it comes anew from the others",
		"err", lost, "aside", aside)
	return r.open()
}
