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
	"github.com/heddle-net/heddle/overlay/flows/monitor"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// core holds the components that last as long as the daemon, across init, join and leave.
type core struct {
	cfg       Config
	version   string
	log       *slog.Logger
	store     *store.Store
	disk      diskLock
	kernel    *kernel.Kernel
	loop      *reconcile.Loop
	fastPath  *fastpath.Loop
	balancer  *lb.Loop
	sockets   *socketlb.Sockets
	servers   *dns.Servers // the host's upstream resolvers
	resolver  *resolver.Resolver
	flows     *monitor.Monitor
	localNets *localnet.Networks // node-local networks
	plugins   docker.Registry    // where to find third-party plugins
	failed    chan error         // capacity 1; receives the error that stops the daemon
}

// programsDir is where eBPF programs are pinned. systemd mounts the file system.
const programsDir = "/sys/fs/bpf/heddle"

// openCore creates all components except localNets, and registers their cleanup with t.
func openCore(cfg Config, version string, log *slog.Logger, t *tasks, nodes func() monitor.Cluster) (*core, error) {
	c := &core{
		cfg: cfg, version: version, log: log,
		servers: dns.NewServers(), plugins: docker.DefaultRegistry(),
		failed: make(chan error, 1),
	}
	t.failed = c.fail
	inherited := resolver.OpenFDStore() // before other components open many descriptors
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return nil, overlay.Errorf(overlay.Internal, "failed to create the data directory: %w", err)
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
	t.start("repairs", c.reportRepairs)
	c.fastPath = c.newFastPath()
	c.sockets = socketlb.New(c.kernel, programsDir)
	c.balancer = lb.New(host.BalancerKernel{Kernel: c.kernel}, c.sockets, lb.Config{}, log)
	c.flows = monitor.New(monitor.Config{Kernel: c.kernel, Cluster: nodes, Log: log})
	t.atStop(c.flows.Close)
	c.resolver = resolver.New(resolver.Config{
		Kernel: c.kernel, Servers: c.servers, Search: cfg.SearchDomains, Store: inherited, Log: log,
		Policies: c.flows,
	})
	t.atStop(c.resolver.Close)
	return c, nil
}

// openStore opens the node's store, falling back to its copy.
func (c *core) openStore() (err error) {
	owner, _ := pki.LoadIdentity(c.identityFile()) // loadIdentity reports errors later
	c.store, err = store.Open(filepath.Join(c.cfg.DataDir, "node.db"), owner.Node)
	if err == nil && c.store.Replaced != nil {
		c.log.Error("node store was corrupt; continuing with its copy",
			"err", c.store.Replaced)
	}
	return err
}

func (c *core) identityFile() string { return filepath.Join(c.cfg.DataDir, "identity.json") }
func (c *core) journalFile() string  { return filepath.Join(c.cfg.DataDir, "peers.jsonl") }
func (c *core) raftDir() string      { return filepath.Join(c.cfg.DataDir, "raft") }

// identity returns this node's ID and key, generating them on first use.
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

// saveIdentity writes the identity file, and a copy to the store in case the file is corrupted.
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
		c.log.Warn("failed to save a copy of the node identity", "err", err)
	}
}

// loadIdentity reads the identity file. If the file is corrupt, missing or from another node, it is
// restored from the store. The error is fs.ErrNotExist if the node has no identity yet.
func (c *core) loadIdentity() (pki.Identity, error) {
	path := c.identityFile()
	id, err := pki.LoadIdentity(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, disk.ErrDamaged) {
		return id, err
	}
	b, e := c.store.LoadIdentity()
	backup, haveBackup := pki.Identity{}, false
	if e == nil && b != nil {
		backup, e = pki.ParseIdentity(b)
		haveBackup = e == nil
	}
	if err == nil && (!haveBackup || (id.Node == backup.Node && !backup.Issued().After(id.Issued()))) {
		if !haveBackup || !backup.Equal(id) {
			c.copyIdentity(id)
		}
		return id, nil
	}
	if err == nil {
		err = fmt.Errorf("%s: %w: it belongs to another node or is older than the copy in node.db (node %s)", path,
			disk.ErrDamaged, id.Node.Short())
	}
	if errors.Is(err, disk.ErrDamaged) {
		quarantined, e := disk.Quarantine(path, time.Now())
		c.log.Error("identity file is corrupt and was quarantined", "err", err, "aside", quarantined, "known", haveBackup)
		if e != nil && !disk.ReadOnly(e) {
			return id, errors.Join(err, e)
		}
	}
	if !haveBackup {
		return id, fs.ErrNotExist
	}
	if errors.Is(err, fs.ErrNotExist) {
		c.log.Error("the identity file is missing; restoring it from node.db", "file", path)
		_ = disk.NoteMissing(path, time.Now()) // if the disk is not writable, the next error reports it
	}
	if err := backup.Save(path); err != nil {
		c.log.Error("failed to restore the identity file; using the copy in node.db", "err", err)
	}
	return backup, nil
}

// hello returns the version and formats that this build announces to other nodes.
func (c *core) hello() overlay.Hello {
	return overlay.Hello{Version: c.version, Reads: overlay.Reads()}
}

// fail stops the daemon because an essential component has failed.
func (c *core) fail(what string, err error) {
	select {
	case c.failed <- fmt.Errorf("%s: %w", what, err):
	default:
	}
}

func (c *core) datapath() host.Datapath {
	return host.Datapath{
		Kernel: c.kernel, Reconciler: c.loop, FastPath: c.fastPath, Balancer: c.balancer, Log: c.log,
	}
}

func (c *core) drivers() host.Drivers { return host.Drivers{Registry: c.plugins, Kernel: c.kernel} }

// findIPAM returns a third-party IPAM driver.
func (c *core) findIPAM(name string) (localnet.IPAM, error) {
	d, err := c.plugins.Find(context.Background(), name, "IpamDriver")
	if overlay.KindOf(err) == overlay.NotFound {
		return nil, overlay.Errorf(overlay.NotFound, "IPAM driver %s not found in /run/docker/plugins; start its Docker plugin", name)
	}
	return d, err
}

// agentConfig returns the configuration that standalone and member agents share. The caller fills
// in the cluster-specific fields.
func (c *core) agentConfig(id pki.Identity, name string) (agent.Config, error) {
	return agent.Config{
		Self: id.Node, Name: name, Key: id.Key, Boot: host.BootID(), Datapath: c.datapath(),
		Processes: host.Processes{}, Workloads: host.Workloads{Kernel: c.kernel},
		Drivers: c.drivers(), Resolver: c.resolver, Store: c.store, Random: random, Log: c.log,
		HostAddrs: c.globalAddrs,
	}, c.localNets.SetSelf(localnet.Self{ID: id.Node, Name: name, Key: id.Key})
}

func random(b []byte) { _, _ = rand.Read(b) }
