//go:build linux

package daemon

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/lb/socketlb"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/resolver"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// parts are what a node has in a cluster and in none: they last through init, join and leave.
type parts struct {
	cfg      Config
	version  string
	log      *slog.Logger
	store    *store.Store
	disk     diskLock
	kernel   *kernel.Kernel
	loop     *reconcile.Loop
	fastPath *fastpath.Loop
	balance  *lb.Loop
	sockets  *socketlb.Sockets
	servers  *dns.Servers // the host's
	resolver *resolver.Resolver
	own      *localnet.Networks // this node's own
	plugins  docker.Places      // of others
	failed   chan error         // size 1: why the daemon must end
}

// programsDir is where the programs of eBPF are pinned. Systemd mounts the file system for it.
const programsDir = "/sys/fs/bpf/heddle"

// openParts makes all but own. What is open until the daemon ends is among its tasks.
func openParts(cfg Config, version string, log *slog.Logger, t *tasks) (*parts, error) {
	p := &parts{
		cfg: cfg, version: version, log: log,
		servers: dns.NewServers(), plugins: docker.EnginePlaces(),
		failed: make(chan error, 1),
	}
	t.failed = p.fail
	left := resolver.OpenFDStore() // before others open much
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return nil, overlay.Errorf(overlay.Internal, "make the data directory: %w", err)
	}
	if err := p.openStore(); err != nil {
		return nil, err
	}
	t.atStop(func() { p.store.Close() })
	p.kernel = kernel.New(kernel.Config{})
	t.atStop(p.kernel.Close)
	var err error
	if p.loop, err = reconcile.New(p.kernel, reconcile.Config{}, log); err != nil {
		return nil, err
	}
	t.start("repairs", p.tellRepairs)
	p.fastPath = p.newFastPath()
	p.sockets = socketlb.New(p.kernel, programsDir)
	p.balance = lb.New(host.BalancerKernel{Kernel: p.kernel}, p.sockets, lb.Config{}, log)
	p.resolver = resolver.New(resolver.Config{
		Kernel: p.kernel, Servers: p.servers, Search: cfg.SearchDomains, Store: left, Log: log,
	})
	t.atStop(p.resolver.Close)
	return p, nil
}

// openStore opens what the node keeps, or the copy of it.
func (p *parts) openStore() (err error) {
	owner, _ := pki.LoadIdentity(p.identityFile()) // what is wrong with it is seen later
	p.store, err = store.Open(filepath.Join(p.cfg.DataDir, "node.db"), owner.Node)
	if err == nil && p.store.Replaced != nil {
		p.log.Error("the node's store was damaged; the node goes on with its copy",
			"err", p.store.Replaced)
	}
	return err
}

func (p *parts) identityFile() string { return filepath.Join(p.cfg.DataDir, "identity.json") }
func (p *parts) raftDir() string      { return filepath.Join(p.cfg.DataDir, "raft") }

// identity is this node's ID and key, drawn the first time.
func (p *parts) identity() (pki.Identity, error) {
	id, err := p.loadIdentity()
	if !errors.Is(err, fs.ErrNotExist) {
		return id, err
	}
	if id, err = pki.NewIdentity(); err != nil {
		return id, err
	}
	return id, p.saveIdentity(id)
}

// saveIdentity keeps who this node is in a file, and for when that is damaged in the node's store.
func (p *parts) saveIdentity(id pki.Identity) error {
	lock, _ := p.disk.get()
	id = id.Under(lock)
	if err := id.Save(p.identityFile()); err != nil {
		return err
	}
	p.copyIdentity(id)
	return nil
}

func (p *parts) copyIdentity(id pki.Identity) {
	lock, _ := p.disk.get()
	b, err := json.Marshal(id.Under(lock))
	if err == nil {
		err = p.store.SaveIdentity(b)
	}
	if err != nil {
		p.log.Warn("keep a copy of this node's identity", "err", err)
	}
}

// loadIdentity is who this node is, by its file or, where that is damaged, missing or another's, by
// the node's store. It is fs.ErrNotExist for a node that is nobody yet.
func (p *parts) loadIdentity() (pki.Identity, error) {
	path := p.identityFile()
	id, err := pki.LoadIdentity(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, disk.ErrDamaged) {
		return id, err
	}
	b, e := p.store.LoadIdentity()
	kept, known := pki.Identity{}, false
	if e == nil && b != nil {
		kept, e = pki.ParseIdentity(b)
		known = e == nil
	}
	if err == nil && (!known || (id.Node == kept.Node && !kept.Issued().After(id.Issued()))) {
		if !known || !kept.Equal(id) {
			p.copyIdentity(id)
		}
		return id, nil
	}
	if err == nil {
		err = fmt.Errorf("%s: %w: it is of node %s or older than the store's", path,
			disk.ErrDamaged, id.Node.Short())
	}
	if errors.Is(err, disk.ErrDamaged) {
		aside, e := disk.PutAside(path, time.Now())
		p.log.Error("the node's identity is put aside", "err", err, "aside", aside, "known", known)
		if e != nil && !disk.ReadOnly(e) {
			return id, errors.Join(err, e)
		}
	}
	if !known {
		return id, fs.ErrNotExist
	}
	if errors.Is(err, fs.ErrNotExist) {
		p.log.Error("the identity file is missing; restoring it from node.db", "file", path)
		_ = disk.NoteMissing(path, time.Now()) // if the disk takes no writes, the next error says so
	}
	if err := kept.Save(path); err != nil {
		p.log.Error("write the node's identity anew; it goes on with that of its store", "err", err)
	}
	return kept, nil
}

// hello is what this build tells others of itself.
func (p *parts) hello() overlay.Hello {
	return overlay.Hello{Version: p.version, Reads: overlay.Reads()}
}

// fail ends the daemon because of a part that it can't do without.
func (p *parts) fail(what string, err error) {
	select {
	case p.failed <- fmt.Errorf("%s: %w", what, err):
	default:
	}
}

func (p *parts) datapath() host.Datapath {
	return host.Datapath{
		Kernel: p.kernel, Reconciler: p.loop, FastPath: p.fastPath, Balancer: p.balance,
	}
}

func (p *parts) drivers() host.Drivers { return host.Drivers{Places: p.plugins, Kernel: p.kernel} }

// lender finds another's IPAM driver.
func (p *parts) lender(name string) (localnet.IPAM, error) {
	d, err := p.plugins.Find(context.Background(), name, "IpamDriver")
	if overlay.KindOf(err) == overlay.NotFound {
		return nil, overlay.Errorf(overlay.NotFound, "the IPAM driver %s is not there: no Docker plugin of that name is in /run/docker/plugins; start it", name)
	}
	return d, err
}

// agentConfig is what any agent of this node works with. What is left is the cluster's.
func (p *parts) agentConfig(id pki.Identity, name string) (agent.Config, error) {
	return agent.Config{
		Self: id.Node, Name: name, Key: id.Key, Boot: host.BootID(), Datapath: p.datapath(),
		Processes: host.Processes{}, Workloads: host.Workloads{Kernel: p.kernel},
		Drivers: p.drivers(), Resolver: p.resolver, Store: p.store, Random: random, Log: p.log,
	}, p.own.Be(localnet.Self{ID: id.Node, Name: name, Key: id.Key})
}

func random(b []byte) { _, _ = rand.Read(b) }
