//go:build linux

package daemon

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/lb/socketlb"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/diag/trace"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/hostdns"
	"github.com/heddle-net/heddle/overlay/dns/resolver"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/flows/monitor"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/services/prometheus"
)

// core holds the components that last as long as the daemon, across init, join and leave.
type core struct {
	cfg     Config
	version string
	log     *slog.Logger
	failed  chan error // capacity 1; receives the error that stops the daemon

	store    *store.Store
	diskLock diskLock

	kernel     *kernel.Kernel
	reconciler *reconcile.Loop
	fastPath   *fastpath.Loop
	balancer   *lb.Loop
	socketLB   *socketlb.Sockets

	upstreams *dns.Servers // the host's upstream resolvers
	resolver  *resolver.Resolver
	hostDNS   *hostdns.Keeper
	flows     *monitor.Monitor

	limitHistory trace.LimitHistory

	workloadsChanged wake.Signal // local endpoints or the backends of services may have changed

	localNets *localnet.Networks // node-local networks
	plugins   docker.Registry    // where to find third-party plugins

	endpointListings drainListings[openConnections]
	nodeListings     drainListings[nodeConnections]
}

// programsDir is where eBPF programs are pinned. systemd mounts the file system.
const programsDir = "/sys/fs/bpf/heddle"

// openCore creates all components except localNets, and registers their cleanup with t.
func openCore(
	cfg Config, version string, log *slog.Logger, t *tasks, describeNodes func() monitor.Cluster,
	scrapedNodes func() map[overlay.NodeID]prometheus.Node,
) (*core, error) {
	c := &core{
		cfg:       cfg,
		version:   version,
		log:       log,
		upstreams: dns.NewServers(),
		plugins:   docker.DefaultRegistry(),
		failed:    make(chan error, 1),

		workloadsChanged: wake.New(),
	}
	t.failed = c.fail
	inherited := fdStore() // before other components open many descriptors

	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return nil, overlay.Errorf(overlay.Internal, "failed to create the data directory: %w", err)
	}
	if err := c.openStore(); err != nil {
		return nil, err
	}
	t.atStop(func() { c.store.Close() })
	journal.FromLogger(log).SaveAuditWith(c.saveAuditEvent)

	c.kernel = kernel.New(kernel.Config{Log: log})
	t.atStop(c.kernel.Close)
	var err error
	if c.reconciler, err = reconcile.New(c.kernel, reconcile.Config{}, log); err != nil {
		return nil, err
	}
	t.start("repairs", c.reportRepairs)

	if c.fastPath, err = c.newFastPath(); err != nil {
		return nil, err
	}
	c.socketLB = socketlb.New(c.kernel, programsDir)
	c.balancer = lb.New(host.BalancerKernel{Kernel: c.kernel}, c.socketLB, lb.Config{}, log)

	c.flows = monitor.New(monitor.Config{Kernel: c.kernel, Cluster: describeNodes, Log: log})
	t.atStop(c.flows.Close)
	c.hostDNS = hostdns.NewKeeper(c.kernel.WatchHost, log)
	c.resolver = resolver.New(resolver.Config{
		Kernel:   c.kernel,
		Servers:  c.upstreams,
		Search:   cfg.SearchDomains,
		Store:    inherited,
		HostDNS:  c.hostDNS,
		Log:      log,
		Policies: c.flows,
		Nodes:    scrapedNodes,

		TableChanged: c.workloadsChanged,
	})
	t.atStop(c.resolver.Close)
	return c, nil
}

// backlogFile returns where unsaved changes outlast the daemon: beside the socket, which is usually on
// tmpfs. It returns "" if that file would hang together with the state.
func (c *core) backlogFile() string {
	var socketDir, dataDir syscall.Stat_t
	err := errors.Join(syscall.Stat(filepath.Dir(c.cfg.Socket), &socketDir), syscall.Stat(c.cfg.DataDir, &dataDir))
	if err == nil && socketDir.Dev == dataDir.Dev {
		return ""
	}
	return c.cfg.Socket + ".unsaved"
}

// openStore opens the node's store, falling back to its copy.
func (c *core) openStore() (err error) {
	owner, _ := pki.LoadIdentity(c.identityFile()) // loadIdentity reports errors later
	c.store, err = store.OpenWithBacklog(filepath.Join(c.cfg.DataDir, "node.db"), c.backlogFile(), owner.Node)
	if err == nil && c.store.Replaced != nil {
		c.log.Error("node store was corrupt; continuing with its copy", "err", c.store.Replaced)
	}
	return err
}

func (c *core) identityFile() string { return filepath.Join(c.cfg.DataDir, "identity.json") }
func (c *core) journalFile() string  { return filepath.Join(c.cfg.DataDir, "peers.jsonl") }
func (c *core) raftDir() string      { return filepath.Join(c.cfg.DataDir, "raft") }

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
		Kernel:     c.kernel,
		Reconciler: c.reconciler,
		FastPath:   c.fastPath,
		Balancer:   c.balancer,
		Log:        c.log,
	}
}

func (c *core) drivers() host.Drivers { return host.Drivers{Registry: c.plugins, Kernel: c.kernel} }

// findIPAM returns a third-party IPAM driver.
func (c *core) findIPAM(name string) (localnet.IPAM, error) {
	driver, err := c.plugins.Find(context.Background(), name, "IpamDriver")
	if overlay.KindOf(err) == overlay.NotFound {
		return nil, overlay.Errorf(overlay.NotFound,
			"IPAM driver %s not found in /run/docker/plugins; start its Docker plugin", name)
	}
	return driver, err
}

// agentConfig returns the configuration that standalone and member agents share, and tells the
// node-local networks this node's identity. The caller fills in the cluster-specific fields.
func (c *core) agentConfig(id pki.Identity, name string) (agent.Config, error) {
	cfg := agent.Config{
		Self:      id.Node,
		Name:      name,
		Key:       id.Key,
		Boot:      host.BootID(),
		NoIPv6:    hostinfo.LacksIPv6(),
		Datapath:  c.datapath(),
		Processes: host.Processes{},
		Workloads: host.Workloads{Kernel: c.kernel},
		StandIn:   host.NewStandIn(c.kernel, c.reconciler, c.fastPath, c.balancer),
		Drivers:   c.drivers(),
		Resolver:  c.resolver,
		Store:     c.store,
		Random:    random,
		Log:       c.log,
		HostAddrs: c.globalAddrs,
	}
	err := c.localNets.SetSelf(localnet.Self{ID: id.Node, Name: name, Key: id.Key})
	return cfg, err
}

// random fills b with cryptographically secure random bytes.
func random(b []byte) { _, _ = rand.Read(b) }

// fdStore returns the descriptors that the service manager holds for this process.
var fdStore = sync.OnceValue(resolver.OpenFDStore)
