//go:build linux

package daemon

import (
	"context"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	sd "github.com/coreos/go-systemd/v22/daemon"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/diag/meter"
	"github.com/heddle-net/heddle/internal/unixhttp"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Daemon is the process: its parts, the cluster that it is in, and who asks of it.
type Daemon struct {
	core       *core
	membership *membership
	docker     *docker.Driver
	engines    []*containerengine.Follower
	held       heldPorts // for Docker's containers
	meter      *meter.Meter
	tasks      tasks

	followed atomic.Int32 // traces in progress on behalf of other nodes
}

// How long requests that are under way may go on when the daemon stops. Then they fail.
const (
	apiStop    = 2 * time.Second
	dockerStop = 5 * time.Second // of Docker's engine, which is told
)

// Privileged refuses to run without the rights that a daemon needs.
func Privileged() error {
	if os.Geteuid() != 0 {
		return overlay.Errorf(overlay.Denied, "the daemon changes the kernel's network and needs root; run it with sudo, or as the systemd unit heddle.service")
	}
	return nil
}

// Run is the daemon, until ctx ends. It leaves the kernel's state as it is, so that traffic
// goes on.
func Run(ctx context.Context, cfg Config, version string, log *slog.Logger) error {
	if err := cfg.Validate(); err != nil {
		return err
	}
	if err := Privileged(); err != nil {
		return err
	}
	var d Daemon
	defer d.tasks.stop()
	p, err := openCore(cfg, version, log, &d.tasks)
	if err != nil {
		return err
	}
	d.core = p
	if d.membership, err = newMembership(p, &d, d.wakeEngines); err != nil {
		return err
	}
	if d.docker, err = docker.New(dockerNode{&d}, p.store, log); err != nil {
		return err
	}
	d.tasks.atStop(d.docker.Close)
	d.engines = d.newEngines()
	d.meter = meter.New(d.core.kernel, d.endpoints)
	return d.run(ctx)
}

// run starts all that the daemon does, each with what it needs before it. The socket appears when
// everything behind it works. What has begun ends in the reverse order.
func (d *Daemon) run(ctx context.Context) error {
	d.tasks.start("kernel state", d.core.loop.Run)
	d.tasks.start("fast path", d.core.fastPath.Run)
	d.tasks.start("service addresses", d.core.balance.Run)
	d.tasks.start("firewall", d.watchFirewall)
	d.tasks.start("kernel features", d.checkKernel)
	d.tasks.atStop(d.membership.stop)
	if err := d.membership.resume(); err != nil {
		return err
	}
	d.tasks.start("host's addresses", d.membership.watchHost)
	d.tasks.start("fast path in the record", d.tellFastPath)
	d.tasks.start("copies of this node", d.membership.giveWay)
	d.tasks.start("traffic", d.meter.Run)
	d.tasks.start("history", d.heedHistory)
	d.tasks.start("others' IPAM drivers", func(ctx context.Context) error {
		d.core.own.Replay(ctx)
		return nil
	})
	l, err := unixhttp.Listen(d.core.cfg.Socket, d.core.cfg.SocketGroup)
	if err != nil {
		return err
	}
	answers := d.observe(local.NewHandler(d))
	if l := d.listenDocker(); l != nil {
		d.tasks.start("Docker's plugin", func(ctx context.Context) error {
			return d.serveDocker(ctx, l)
		})
	}
	d.tasks.atStop(d.followEngines())
	d.tasks.start("local API", func(ctx context.Context) error {
		return unixhttp.Serve(ctx, l, answers, apiStop, d.core.log)
	})
	d.core.log.Info("ready", "socket", d.core.cfg.Socket, "member", d.membership.current() != nil, "version", d.core.version)
	_, _ = sd.SdNotify(false, sd.SdNotifyReady)
	select {
	case <-ctx.Done():
	case err = <-d.core.failed:
	}
	_, _ = sd.SdNotify(false, sd.SdNotifyStopping)
	return err
}

// checkKernel names what this kernel lacks. A node that ran before goes on with what there is.
func (d *Daemon) checkKernel(context.Context) error {
	for _, f := range hostinfo.Features() {
		if f.Err != nil {
			d.core.log.Error("the kernel lacks something that heddle needs", "what", f.Name,
				"err", f.Err)
		}
	}
	return nil
}

// watchFirewall has the kernel read again when others change the chains of the firewall.
func (d *Daemon) watchFirewall(ctx context.Context) error {
	for {
		err := d.core.kernel.WatchChains(ctx, d.core.loop.Doubt)
		if ctx.Err() != nil {
			return nil
		}
		d.core.log.Warn("changes of the host's firewall are seen late, at the next sweep; trying again",
			"err", err)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(10 * time.Second):
			d.core.loop.Doubt()
		}
	}
}

// listenDocker opens the socket at which Docker's engine finds heddle, or returns nil where it is
// not wanted, or can't be had. Its file stays: an engine that finds nobody there tries again for
// half a minute.
func (d *Daemon) listenDocker() net.Listener {
	if d.core.cfg.DockerPlugin == "" {
		return nil
	}
	l, err := unixhttp.Listen(d.core.cfg.DockerPlugin, "")
	if err != nil {
		d.core.log.Error("Docker's containers get no networks of heddle", "err", err)
		return nil
	}
	return l
}

// serveDocker answers Docker's engine until ctx ends.
func (d *Daemon) serveDocker(ctx context.Context, l net.Listener) error {
	var tidy sync.WaitGroup
	defer tidy.Wait()
	tidy.Go(func() { d.docker.Tidy(ctx) })
	if err := unixhttp.ServeWhole(ctx, l, d.docker.Handler(), dockerStop, d.core.log); err != nil {
		d.core.log.Error("Docker's containers get no networks of heddle any more", "err", err)
	}
	return nil
}
