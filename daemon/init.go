//go:build linux

package daemon

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/daemon/advertise"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// leadershipTimeout is how long a cluster's only manager may take to become the leader.
const leadershipTimeout = 30 * time.Second

// Init creates a cluster with this node as its first manager.
func (ms *membership) Init(
	ctx context.Context, r overlay.InitRequest,
) (reply overlay.MemberReply, err error) {
	end, err := ms.beginChange()
	if err != nil {
		return reply, err
	}
	defer end()
	if m := ms.current(); m != nil && r.IfNotExists {
		return m.matchInit(r)
	}
	if err := ms.checkNotMember(); err != nil {
		return reply, err
	}
	defer func() { err = errors.Join(err, ms.resumeStandalone()) }()

	params, err := clusterParams(r)
	if err != nil {
		return reply, err
	}
	addrs, err := ms.chooseAddresses(ctx, advertise.Request{
		Command:   "init",
		Advertise: r.AdvertiseAddr,
		Listen:    r.ListenAddr,
		DataPath:  r.DataPathAddr,
	})
	if err != nil {
		return reply, err
	}
	params.DataPath6 = addrs.DataPath.Is6()
	for _, a := range []netip.Addr{addrs.Advertise, addrs.Local()} {
		if params.TransitSubnet.Contains(a) {
			return reply, overlay.Errorf(overlay.Invalid,
				"transit subnet %s contains this host's address %s; set an unused range with --transit-subnet",
				params.TransitSubnet, a)
		}
	}

	id, self, err := ms.prepareNode(addrs, params.DataPathPort)
	if err != nil {
		return reply, err
	}
	prepared, err := cluster.Prepare(id, cluster.InitConfig{
		Name:    self.Name,
		Control: self.Control,
		Gossip:  self.Gossip,
		Params:  params,
	}, time.Now())
	if err != nil {
		return reply, err
	}

	var token overlay.TokenReply
	initLog := func(manager *cluster.Manager) error { return manager.Bootstrap(prepared) }
	awaitLeader := func(ctx context.Context, manager *cluster.Manager) (err error) {
		token, err = manager.Init(ctx, prepared)
		return err
	}
	if err := ms.bootstrap(ctx, prepared.Identity, addrs, initLog, awaitLeader); err != nil {
		return reply, err
	}

	reply = overlay.MemberReply{
		Node:     id.Node,
		Role:     overlay.Manager,
		Join:     token.Join,
		Warnings: natWarnings(addrs, self.Name),
	}
	if r.Autolock {
		reply.UnlockKey, err = enableAutolock(ctx, ms.current().role.running())
	}
	return reply, err
}

// natWarnings returns a warning if a first manager advertises an address that is not its own. No
// other node exists yet that could tell 1:1 NAT from a typing error.
func natWarnings(addrs store.Addresses, node string) []string {
	if !addrs.Underlay.IsValid() {
		return nil
	}
	return []string{fmt.Sprintf(
		"%s is not an address of this host, so it is assumed to be translated to %s by 1:1 NAT; if it is mistyped, run `heddle node update %s --advertise-addr ADDRESS`",
		addrs.Advertise, addrs.Underlay, node)}
}

// bootstrap starts this node as a cluster's only manager. initLog initializes the manager's Raft
// log, and awaitLeader waits until it is the leader. On failure, bootstrap removes everything that
// it created.
func (ms *membership) bootstrap(
	ctx context.Context, id pki.Identity, addrs store.Addresses,
	initLog func(*cluster.Manager) error, awaitLeader func(context.Context, *cluster.Manager) error,
) (err error) {
	if err := cluster.Forget(ms.core.raftDir()); err != nil { // left by a failed attempt
		return err
	}

	control := netip.AddrPortFrom(addrs.Advertise, ms.core.cfg.ControlPort)
	m, err := ms.openMember(id, addrs, []rpc.Manager{{ID: id.Node, Control: control}})
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			m.stop()
			err = errors.Join(err, cluster.Forget(ms.core.raftDir()), ms.core.store.Leave())
		}
	}()

	manager, err := m.role.open()
	if err != nil {
		return err
	}
	if err := initLog(manager); err != nil {
		return errors.Join(err, manager.Close())
	}
	m.serveControl(manager)

	httpjson.Waiting(ctx, "the first manager to become the leader")
	ctx, cancel := context.WithTimeout(ctx, leadershipTimeout)
	defer cancel()
	if err := awaitLeader(ctx, manager); err != nil {
		return err
	}
	return ms.finishJoin(m, manager.StateFor(id.Node))
}

// enableAutolock enables autolock in a new cluster and returns the unlock key.
func enableAutolock(ctx context.Context, manager *cluster.Manager) (string, error) {
	reply, err := manager.ChangeUnlockKey(ctx, calls.LockRequest{})
	if err != nil {
		err = overlay.Errorf(overlay.KindOf(err),
			"the cluster was created, but enabling autolock failed: %w; run `heddle update --autolock`", err)
	}
	return reply.Key, err
}

// Default cluster parameters.
const (
	defaultDataPathPort = 4789 // IANA port for VXLAN, RFC 7348
	defaultMask4        = 24
	mask6               = 64
)

// defaultPool4 is the address pool of a cluster that is created without an IPv4 one.
var defaultPool4 = netip.MustParsePrefix("10.64.0.0/11")

// clusterParams validates the parameters in r and fills in defaults.
func clusterParams(r overlay.InitRequest) (overlay.Params, error) {
	p := overlay.Params{
		DataPathPort:  cmp.Or(r.DataPathPort, defaultDataPathPort),
		Pools:         r.Pools,
		PoolBits4:     cmp.Or(r.PoolMaskLength, defaultMask4),
		PoolBits6:     mask6,
		TransitSubnet: cmp.Or(r.TransitSubnet, overlay.DefaultTransitSubnet),
	}
	if err := overlay.ValidateTransitSubnet(p.TransitSubnet); err != nil {
		return p, err
	}

	var has4, has6 bool
	for _, pool := range p.Pools {
		bits := mask6
		if pool.Addr().Is4() {
			bits = p.PoolBits4
			has4 = true
		} else {
			has6 = true
		}
		if pool.Masked() != pool || pool.Bits() > bits {
			return p, overlay.Errorf(overlay.Invalid,
				"invalid --default-addr-pool %s: cannot be divided into /%d subnets; use a larger network address, such as 10.64.0.0/11",
				pool, bits)
		}
	}
	if !has4 {
		p.Pools = append(p.Pools, defaultPool4)
	}
	if !has6 {
		p.Pools = append(p.Pools, randomULAPrefix())
	}

	if p.PoolBits4 < 9 || p.PoolBits4 > 29 {
		return p, overlay.Errorf(overlay.Invalid,
			"invalid --default-addr-pool-mask-length %d: must be between 9 and 29", p.PoolBits4)
	}
	return p, nil
}

// randomULAPrefix returns a unique local IPv6 prefix: fd followed by 40 random bits (RFC 4193).
func randomULAPrefix() netip.Prefix {
	addr := [16]byte{0: 0xfd}
	_, _ = rand.Read(addr[1:6])
	return netip.PrefixFrom(netip.AddrFrom16(addr), 48)
}
