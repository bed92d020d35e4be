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

func errDuplicateIdentity(at netip.AddrPort) error {
	return overlay.Errorf(overlay.NotMember, "this node's identity is already in use at %s; run `heddle leave --force`, then join again", at.Addr())
}

// checkDuplicate returns an error if another host responds with this node's identity at one of the
// given addresses. It must be called before this node starts listening.
func checkDuplicate(id pki.Identity, at ...netip.AddrPort) error {
	neverRevoked := func(pki.Subject) bool { return false }
	cred, err := pki.NewCredentials(id, neverRevoked, time.Now)
	if err != nil {
		return nil // reported when the identity is used
	}
	at = slices.DeleteFunc(at, func(a netip.AddrPort) bool { return !a.IsValid() })
	if clone := rpc.FindClone(context.Background(), cred, slices.Compact(at)...); clone.IsValid() {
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
	now, err := m.client.UpdateSelf(ctx, rpc.Addresses{})
	if err == nil && now.Control != row.Control {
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
			ms.change.Lock()
			err := ms.fence(reason)
			ms.change.Unlock()
			if err != nil {
				return err
			}
		}
	}
}

// fence stops the member and removes its overlays. The caller must hold ms.change.
func (ms *membership) fence(reason error) error {
	m := ms.current()
	if m == nil {
		return nil
	}
	m.stop()
	ms.exclude(m.cred.Identity(), reason)
	return ms.runStandalone()
}

// exclude records that this node cannot act as a member of its cluster, and why.
func (ms *membership) exclude(id pki.Identity, reason error) {
	ms.core.log.Warn(reason.Error(), "node", id.Node)
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.member, ms.excludedID, ms.excludedErr = nil, &id, reason
}
