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

// Two hosts share an identity if a disk was cloned, for example from a VM template or from a
// snapshot restored next to the original. The host that responds at the node's address in the
// cluster state keeps running. The other one is fenced, if possible before it contacts any peer.

func errDuplicateIdentity(clone netip.AddrPort) error {
	return overlay.Errorf(overlay.NotMember,
		"this node's identity is already in use at %s; run `heddle leave --force`, then join again", clone.Addr())
}

// neverRevoked is the revocation check for credentials that are used without a cluster state.
func neverRevoked(pki.Subject) bool { return false }

// checkDuplicate returns an error if another host responds with this node's identity at one of the
// given addresses. It must be called before this node starts listening.
func checkDuplicate(id pki.Identity, addrs ...netip.AddrPort) error {
	cred, err := pki.NewCredentials(id, neverRevoked, time.Now)
	if err != nil {
		return nil // reported when the identity is used
	}

	addrs = slices.DeleteFunc(addrs, func(a netip.AddrPort) bool { return !a.IsValid() })
	if clone := rpc.FindClone(context.Background(), cred, slices.Compact(addrs)...); clone.IsValid() {
		return errDuplicateIdentity(clone)
	}
	return nil
}

// detectDuplicate reports whether another host responds with this node's identity at the address in
// row, which is not this node's. If so, it has this node fenced.
func (m *member) detectDuplicate(ctx context.Context, row overlay.Node) bool {
	clone := rpc.FindClone(ctx, m.cred, row.Control)
	if !clone.IsValid() {
		return false
	}

	// Two clones that register concurrently each see the other's address, so check the managers'
	// latest entry.
	latest, err := m.client.UpdateSelf(ctx, rpc.Addresses{})
	if err == nil && latest.Control != row.Control {
		return true
	}

	select {
	case m.membership.duplicate <- errDuplicateIdentity(clone):
	default: // already being fenced
	}
	return true
}

// fenceDuplicates fences this node when another host is found to have its identity.
func (ms *membership) fenceDuplicates(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case reason := <-ms.duplicate:
			ms.changeMu.Lock()
			err := ms.fence(reason)
			ms.changeMu.Unlock()
			if err != nil {
				return err
			}
		}
	}
}

// fence stops the member and removes its overlays. The caller must hold ms.changeMu.
func (ms *membership) fence(reason error) error {
	m := ms.current()
	if m == nil {
		return nil
	}
	m.stop()
	ms.exclude(m.cred.Identity(), reason)
	return ms.runStandalone()
}
