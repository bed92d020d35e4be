package containerengine

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// syncPass is a finished reconcile pass over the engine's networks.
type syncPass struct {
	networks map[overlay.NetworkID]overlay.Network
	replaced chan struct{} // closed when a later pass has finished or the engine has stopped
}

// setPass records the latest pass, or nil if no engine is being followed.
func (f *Follower) setPass(p *syncPass) {
	if old := f.pass.Swap(p); old != nil {
		close(old.replaced)
	}
}

// resetPass makes Await wait for the next pass, if an engine is being followed.
func (f *Follower) resetPass() {
	old := f.pass.Load()
	if old != nil && f.pass.CompareAndSwap(old, &syncPass{replaced: make(chan struct{})}) {
		close(old.replaced)
	}
}

// Await waits briefly until the engine has been offered a new network, so that the next Docker
// command can use it. It returns at once if no engine is running.
func (f *Follower) Await(ctx context.Context, id overlay.NetworkID) {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	for pass := f.pass.Load(); pass != nil; pass = f.pass.Load() {
		if _, offered := pass.networks[id]; offered {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-pass.replaced:
		}
	}
}
