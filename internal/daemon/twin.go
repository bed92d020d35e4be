//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// Two hosts have one identity where a host's disk was copied: a VM's template, or a snapshot that
// was restored beside the original. The managers' row of the node says which one goes on: the host
// that answers there. The other one stands still, if it can before it has said a word to others.

func errInUse(at netip.AddrPort) error {
	return overlay.Errorf(overlay.NotMember, "this node's identity is in use at %s; run `heddle leave --force`, then join", at.Addr())
}

// inUse is an error where another host answers as this node at one of some addresses: that of its
// row, and that which the disk has. It is asked before this node listens itself.
func inUse(id pki.Identity, at ...netip.AddrPort) error {
	nobody := func(pki.Subject) bool { return false }
	cred, err := pki.NewCredentials(id, nobody, time.Now)
	if err != nil {
		return nil // that is said where the identity is used
	}
	at = slices.DeleteFunc(at, func(a netip.AddrPort) bool { return !a.IsValid() })
	if twin := rpc.Twin(context.Background(), cred, slices.Compact(at)...); twin.IsValid() {
		return errInUse(twin)
	}
	return nil
}

// meetsTwin says whether another host is this node by its row, which is not where this one is. Then
// this one gives way.
func (m *member) meetsTwin(ctx context.Context, row overlay.Node) bool {
	twin := rpc.Twin(ctx, m.cred, row.Control)
	if !twin.IsValid() {
		return false
	}
	// Two that register at the same time see each other's address: the managers' last word counts.
	now, err := m.client.UpdateSelf(ctx, rpc.Addresses{})
	if err == nil && now.Control != row.Control {
		return true
	}
	select {
	case m.membership.twins <- errInUse(twin):
	default: // it is on its way out
	}
	return true
}

// giveWay has this node stand still when another host is found that has its identity.
func (ms *membership) giveWay(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case why := <-ms.twins:
			ms.change.Lock()
			err := ms.standStill(why)
			ms.change.Unlock()
			if err != nil {
				return err
			}
		}
	}
}

// standStill ends what runs of a member. Its overlays go. Called with change held.
func (ms *membership) standStill(why error) error {
	m := ms.current()
	if m == nil {
		return nil
	}
	m.stop()
	ms.keepOut(m.cred.Identity(), why)
	return ms.goOnAlone()
}

// keepOut notes that this node is in its cluster no more.
func (ms *membership) keepOut(id pki.Identity, why error) {
	ms.core.log.Warn(why.Error(), "node", id.Node)
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.member, ms.removed, ms.why = nil, &id, why
}
