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
type core struct {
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
func openCore(cfg Config, version string, log *slog.Logger, t *tasks) (*core, error) {
	c := &core{
		cfg: cfg, version: version, log: log,
		servers: dns.NewServers(), plugins: docker.EnginePlaces(),
		failed: make(chan error, 1),
	}
	t.failed = c.fail
	left := resolver.OpenFDStore() // before others open much
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return nil, overlay.Errorf(overlay.Internal, "make the data directory: %w", err)
	}
	if err := c.openStore(); err != nil {
		return nil, err
	}
	t.atStop(func() { c.store.Close() })
	c.kernel = kernel.New(kernel.Config{})
	t.atStop(c.kernel.Close)
	var err error
	if c.loop, err = reconcile.New(c.kernel, reconcile.Config{}, log); err != nil {
		return nil, err
	}
	t.start("repairs", c.tellRepairs)
	c.fastPath = c.newFastPath()
	c.sockets = socketlb.New(c.kernel, programsDir)
	c.balance = lb.New(host.BalancerKernel{Kernel: c.kernel}, c.sockets, lb.Config{}, log)
	c.resolver = resolver.New(resolver.Config{
		Kernel: c.kernel, Servers: c.servers, Search: cfg.SearchDomains, Store: left, Log: log,
	})
	t.atStop(c.resolver.Close)
	return c, nil
}

// openStore opens what the node keeps, or the copy of it.
func (c *core) openStore() (err error) {
	owner, _ := pki.LoadIdentity(c.identityFile()) // what is wrong with it is seen later
	c.store, err = store.Open(filepath.Join(c.cfg.DataDir, "node.db"), owner.Node)
	if err == nil && c.store.Replaced != nil {
		c.log.Error("the node's store was damaged; the node goes on with its copy",
			"err", c.store.Replaced)
	}
	return err
}

func (c *core) identityFile() string { return filepath.Join(c.cfg.DataDir, "identity.json") }
func (c *core) raftDir() string      { return filepath.Join(c.cfg.DataDir, "raft") }

// identity is this node's ID and key, drawn the first time.
func (c *core) identity() (pki.Identity, error) {
	id, err := c.loadIdentity()
	if !errors.Is(err, fs.ErrNotExist) {
		return id, err
	}
	if id, err = pki.NewIdentity(); err != nil {
		return id, err
	}
	return id, c.saveIdentity(id)
}

// saveIdentity keeps who this node is in a file, and for when that is damaged in the node's store.
func (c *core) saveIdentity(id pki.Identity) error {
	lock, _ := c.disk.get()
	id = id.Under(lock)
	if err := id.Save(c.identityFile()); err != nil {
		return err
	}
	c.copyIdentity(id)
	return nil
}

func (c *core) copyIdentity(id pki.Identity) {
	lock, _ := c.disk.get()
	b, err := json.Marshal(id.Under(lock))
	if err == nil {
		err = c.store.SaveIdentity(b)
	}
	if err != nil {
		c.log.Warn("keep a copy of this node's identity", "err", err)
	}
}

// loadIdentity is who this node is, by its file or, where that is damaged, missing or another's, by
// the node's store. It is fs.ErrNotExist for a node that is nobody yet.
func (c *core) loadIdentity() (pki.Identity, error) {
	path := c.identityFile()
	id, err := pki.LoadIdentity(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, disk.ErrDamaged) {
		return id, err
	}
	b, e := c.store.LoadIdentity()
	kept, known := pki.Identity{}, false
	if e == nil && b != nil {
		kept, e = pki.ParseIdentity(b)
		known = e == nil
	}
	if err == nil && (!known || (id.Node == kept.Node && !kept.Issued().After(id.Issued()))) {
		if !known || !kept.Equal(id) {
			c.copyIdentity(id)
		}
		return id, nil
	}
	if err == nil {
		err = fmt.Errorf("%s: %w: it is of node %s or older than the store's", path,
			disk.ErrDamaged, id.Node.Short())
	}
	if errors.Is(err, disk.ErrDamaged) {
		aside, e := disk.PutAside(path, time.Now())
		c.log.Error("the node's identity is put aside", "err", err, "aside", aside, "known", known)
		if e != nil && !disk.ReadOnly(e) {
			return id, errors.Join(err, e)
		}
	}
	if !known {
		return id, fs.ErrNotExist
	}
	if errors.Is(err, fs.ErrNotExist) {
		c.log.Error("the identity file is missing; restoring it from node.db", "file", path)
		_ = disk.NoteMissing(path, time.Now()) // if the disk takes no writes, the next error says so
	}
	if err := kept.Save(path); err != nil {
		c.log.Error("write the node's identity anew; it goes on with that of its store", "err", err)
	}
	return kept, nil
}

// hello is what this build tells others of itself.
func (c *core) hello() overlay.Hello {
	return overlay.Hello{Version: c.version, Reads: overlay.Reads()}
}

// fail ends the daemon because of a part that it can't do without.
func (c *core) fail(what string, err error) {
	select {
	case c.failed <- fmt.Errorf("%s: %w", what, err):
	default:
	}
}

func (c *core) datapath() host.Datapath {
	return host.Datapath{
		Kernel: c.kernel, Reconciler: c.loop, FastPath: c.fastPath, Balancer: c.balance,
	}
}

func (c *core) drivers() host.Drivers { return host.Drivers{Places: c.plugins, Kernel: c.kernel} }

// lender finds another's IPAM driver.
func (c *core) lender(name string) (localnet.IPAM, error) {
	d, err := c.plugins.Find(context.Background(), name, "IpamDriver")
	if overlay.KindOf(err) == overlay.NotFound {
		return nil, overlay.Errorf(overlay.NotFound, "the IPAM driver %s is not there: no Docker plugin of that name is in /run/docker/plugins; start it", name)
	}
	return d, err
}

// agentConfig is what any agent of this node works with. What is left is the cluster's.
func (c *core) agentConfig(id pki.Identity, name string) (agent.Config, error) {
	return agent.Config{
		Self: id.Node, Name: name, Key: id.Key, Boot: host.BootID(), Datapath: c.datapath(),
		Processes: host.Processes{}, Workloads: host.Workloads{Kernel: c.kernel},
		Drivers: c.drivers(), Resolver: c.resolver, Store: c.store, Random: random, Log: c.log,
	}, c.own.Be(localnet.Self{ID: id.Node, Name: name, Key: id.Key})
}

func random(b []byte) { _, _ = rand.Read(b) }
