//go:build linux

package daemon

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/daemon/advertise"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/mismatch"
)

// matchInit serves `init --if-not-exists` on a member. The settings that can be updated later are
// compared only if r gives them.
func (m *member) matchInit(r overlay.InitRequest) (reply overlay.MemberReply, err error) {
	want, err := clusterParams(r)
	if err != nil {
		return reply, err
	}
	have := m.state().Params

	l := addressMismatches(m.savedAddresses(), r.AdvertiseAddr, r.ListenAddr, r.DataPathAddr)
	mismatch.Value(&l, "--data-path-port", have.DataPathPort, want.DataPathPort)
	l.Updatable(func() { mismatch.Subset(&l, "--default-addr-pool", have.Pools, r.Pools) })
	mismatch.Value(&l, "--default-addr-pool-mask-length", have.PoolBits4, want.PoolBits4)
	l.Updatable(func() { mismatch.IfGiven(&l, "--transit-subnet", have.TransitSubnet, r.TransitSubnet) })
	l.Updatable(func() { mismatch.IfGiven(&l, "--autolock", m.hasAutolock(), r.Autolock) })
	return m.existingMembership(l, overlay.Manager)
}

// hasAutolock reports whether autolock is on. The disk follows the cluster state with a delay, and the
// manager's state lags after a restart, so either may know it first.
func (m *member) hasAutolock() bool {
	lock, _ := m.core.diskLock.get()
	if manager := m.role.running(); manager != nil && lock.Key == nil {
		lock.Key, _ = manager.DiskKey()
	}
	return len(lock.Key) > 0
}

// matchJoin serves `join --if-not-exists` on a member. The token only identifies a cluster and a role,
// so it need not be valid any more.
func (m *member) matchJoin(ctx context.Context, r overlay.JoinRequest) (reply overlay.MemberReply, err error) {
	token, err := pki.ParseToken(r.Token)
	if err != nil {
		return reply, err
	}
	role, err := m.tokenRole(ctx, token)
	if err != nil {
		return reply, err
	}
	return m.existingMembership(addressMismatches(m.savedAddresses(), r.AdvertiseAddr, r.ListenAddr, r.DataPathAddr), role)
}

// tokenRole returns the role that a token of this cluster grants or granted. It needs a manager,
// unless this node joined with that token.
func (m *member) tokenRole(ctx context.Context, token pki.Token) (overlay.Role, error) {
	joinedWith, err := m.core.store.LoadJoinToken()
	if err != nil {
		return "", err
	}
	if joinedWith.Digest == tokenDigest(token) {
		return joinedWith.Role, nil
	}

	if id := m.cred.Identity(); !pki.IsAncestor(token.CA, id.CA, id.Former) {
		return "", overlay.Errorf(overlay.Exists,
			"this node is already in cluster %.12s, but the join token is for another cluster; run `heddle leave` first",
			m.clusterID())
	}

	httpjson.Waiting(ctx, "a manager")
	role, err := m.client.TokenRole(ctx, token)
	if err != nil {
		return "", overlay.Errorf(overlay.KindOf(err),
			"this node is already in the join token's cluster, but failed to look up the token's role: %w", err)
	}
	return role, nil
}

// rememberToken records the token with which this node has joined, for tokenRole.
func (ms *membership) rememberToken(token pki.Token, role overlay.Role) {
	err := ms.core.store.SaveJoinToken(store.JoinToken{Digest: tokenDigest(token), Role: role})
	if err != nil {
		ms.core.log.Warn("failed to save the digest of the join token", "err", err)
	}
}

func tokenDigest(token pki.Token) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(token.Text())))
}

// existingMembership returns the reply for a node that is already a member, or an error if its role
// is not want or l has other differences.
func (m *member) existingMembership(l mismatch.List, want overlay.Role) (reply overlay.MemberReply, err error) {
	self, isMember := m.self()
	if !isMember {
		return reply, errRemoved
	}

	l.Updatable(func() { mismatch.Value(&l, "its role", self.Role, want) })
	err = l.Err("node "+self.Name,
		l.Remedy("change them with `heddle node update` or `heddle update`", "run `heddle leave` first"))
	if err != nil {
		return reply, err
	}
	return overlay.MemberReply{Node: self.ID, Role: self.Role, Existed: true}, nil
}

// addressMismatches compares the node's addresses with the address flags that are not empty.
func addressMismatches(have store.Addresses, advertised, listen, dataPath string) (l mismatch.List) {
	compare := func(flag string, addr netip.Addr, link, want string) {
		wantAddr, err := netip.ParseAddr(advertise.Unbracket(want))
		if err != nil {
			mismatch.IfGiven(&l, flag, link, want)
			return
		}
		mismatch.Value(&l, flag, addr, wantAddr.Unmap())
	}

	if have.Host != "" && overlay.IsHostName(advertised) {
		l.Updatable(func() { mismatch.Value(&l, "--advertise-addr", have.Host, advertise.CanonicalName(advertised)) })
	} else {
		l.Updatable(func() { compare("--advertise-addr", have.Advertise, have.Link, advertised) })
	}
	compare("--listen-addr", have.Listen, have.Listen.String(), listen)
	compare("--data-path-addr", have.DataPath, have.DataLink, dataPath)
	return l
}
