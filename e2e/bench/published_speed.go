//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
)

// publishedSpeed compares the CPU time of requests through a published port with Docker's -p and with
// hand-made VXLAN. Each baseline has its own hosts, so that no path passes the rules of another.
func (b *bench) publishedSpeed(ctx context.Context) (err error) {
	if err := dockerd.Missing(); err != nil {
		fmt.Fprintln(os.Stderr, "skipping the benchmark of published ports:", err)
		return nil
	}

	var hosts []webHost
	var starting errgroup.Group
	for _, h := range slices.Concat(b.c.Managers(), b.c.Workers(), b.c.Spare()) {
		options := []string{"--bridge=", "--userland-proxy=true"} // Docker's defaults
		if h == b.c.Spare()[0] {
			options = []string{"--iptables=false", "--ip6tables=false"} // the external host tracks nothing
		}
		host := webHost{h, dockerd.New(h, options...)}
		defer func() { err = errors.Join(err, host.docker.Close()) }()
		starting.Go(func() error { return host.startDocker(ctx) })
		hosts = append(hosts, host)
	}
	if err := starting.Wait(); err != nil {
		return err
	}
	otherNode, node, external, dockerHost, vxlanEntry, vxlanHost := hosts[0], hosts[1], hosts[2], hosts[3], hosts[4], hosts[5]

	if err := errors.Join(
		external.Run(ctx, "sysctl", "-qw", withoutPacing),
		otherNode.Run(ctx, "heddle", "network", "create", "site"),
		dockerHost.Run(ctx, "docker", "network", "create", "site"),
	); err != nil {
		return err
	}
	local, errLocal := b.heddleSite(ctx, node, node, "site", 8000)
	remote, errRemote := b.heddleSite(ctx, otherNode, node, "site", 8010)
	docker, errDocker := dockerSite(ctx, dockerHost, "site", 8000)
	defaultBridge, errDefault := dockerSite(ctx, dockerHost, "bridge", 8010)
	vxlan, errVXLAN := vxlanSite(ctx, vxlanEntry, vxlanHost, 8000)
	if err := errors.Join(errLocal, errRemote, errDocker, errDefault, errVXLAN); err != nil {
		return err
	}

	if err := b.compareSites(ctx,
		siteComparison{"local backend", "Docker's `-p`", local, docker, append(slices.Clone(webLoads), proxiedHTTPS), localTargets},
		siteComparison{"local backend, second baseline", "`-p` on the default bridge", local, defaultBridge, []webLoad{bareConnections}, nil},
		siteComparison{"backend on another node", "VXLAN with DNAT", remote, vxlan, webLoads, remoteTargets},
		siteComparison{"backend on another node, against a local one", "Docker's `-p`", remote, docker, []webLoad{proxiedHTTPS}, remoteTargets},
	); err != nil {
		return err
	}

	if err := b.compareOutbound(ctx, external, local, docker); err != nil {
		return err
	}

	// This network comes last, because it adds rules to the node.
	if err := otherNode.Run(ctx, "sh", "-ec", guardedNetworkScript); err != nil {
		return err
	}
	guarded, err := b.heddleSite(ctx, node, node, "guarded", 8020)
	if err != nil {
		return err
	}
	return b.compareSites(ctx, siteComparison{
		"local backend, encrypted network with a policy", "Docker's `-p`", guarded, docker, []webLoad{nginxConnections, nginxKeepAlive}, nil,
	})
}

// withoutPacing replaces BBR in a namespace. Its timers would send packets outside the measured threads.
const withoutPacing = "net.ipv4.tcp_congestion_control=reno"

var guardedNetworkScript = fmt.Sprintf(`heddle apply - <<END
[[network]]
name = "guarded"
encrypted = true

[[policy]]
network = "guarded"
allow = [{ from = "outside", to = "*", ports = ["80/tcp", "%d/tcp"] }]
END`, flowPort)

type siteComparison struct {
	name, baselineName string
	ours, baseline     webSite
	loads              []webLoad
	minRatios          map[webLoad]float64
}

var (
	localTargets  = map[webLoad]float64{bareConnections: 0.68, bareKeepAlive: 0.88, bareBulk: 0.88, proxiedHTTPS: 0.95}
	remoteTargets = map[webLoad]float64{bareConnections: 0.63, bareKeepAlive: 1, bareBulk: 0.88, proxiedHTTPS: 0.85}
)

func (b *bench) compareSites(ctx context.Context, comparisons ...siteComparison) error {
	for _, c := range comparisons {
		if err := errors.Join(
			b.awaitFastPath(ctx, "second stage"),
			b.awaitPort(c.ours.port, c.ours.addr),
			b.awaitPort(c.baseline.port, c.baseline.addr),
		); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		if err := b.compareLoads(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

// compareLoads measures two sites that are ready.
func (b *bench) compareLoads(ctx context.Context, c siteComparison) error {
	for _, load := range c.loads {
		name := c.name + ": " + load.name
		// More pairs would crowd the conntrack table, which all hosts share.
		r, err := interleave(ctx, pairs/2, load.between(b.externalNetns(), c.ours), load.between(b.externalNetns(), c.baseline))
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		b.addComparison(name, "1,000/s", c.baselineName, c.minRatios[load], r)
	}
	return nil
}

// compareOutbound has the containers of two sites connect to the external host.
func (b *bench) compareOutbound(ctx context.Context, host webHost, ours, baseline webSite) error {
	nginx, err := host.startNginx(ctx, "host")
	if err != nil {
		return err
	}
	if err := b.awaitPort(80, host.Addr()); err != nil {
		return err
	}

	// Each has its own address of that host, because both listen at once.
	second := netip.MustParseAddr("192.168.77.241")
	if err := host.Run(ctx, "ip", "address", "add", second.String(), "dev", "eth0"); err != nil {
		return err
	}

	for _, load := range []webLoad{bareConnections, bareKeepAlive, bareBulk, proxiedHTTPS} {
		port := flowPort - 1
		if load.https {
			port = 443 - 2
		}
		from := func(client webSite, to netip.Addr) func() (flow, error) {
			return load.between(client.process+"/ns/net", webSite{to, port, nginx})
		}

		name := "outbound: " + load.name
		r, err := interleave(ctx, pairs/2, from(ours, host.Addr()), from(baseline, second))
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		b.addComparison(name, "1,000/s", "Docker bridge", localTargets[load], r)
	}
	return nil
}

// webSite is an nginx container with three published ports.
type webSite struct {
	addr    netip.Addr
	port    int    // leads to nginx; the next two lead to flowPort and to HTTPS
	process string // nginx's directory in /proc
}

// publishFlags returns the flags that publish a webSite, for both Docker and heddle.
func publishFlags(port int) []string {
	return []string{"-p", fmt.Sprint(port, ":80"), "-p", fmt.Sprint(port+1, ":", flowPort), "-p", fmt.Sprint(port+2, ":443")}
}

// heddleSite creates a service whose only backend is on h, and which clients reach through entry.
func (b *bench) heddleSite(ctx context.Context, entry, h webHost, network string, port int) (webSite, error) {
	service := fmt.Sprint("web", port)
	create := append([]string{"service", "create", service, "--network", network}, publishFlags(port)...)
	if _, err := b.c.Do(ctx, b.c.Host(1), create...); err != nil {
		return webSite{}, err
	}
	if err := cluster.Eventually(ctx, 20*time.Second, func(ctx context.Context) error {
		return h.Run(ctx, "docker", "network", "inspect", network)
	}); err != nil {
		return webSite{}, err
	}

	process, err := h.startNginx(ctx, network, "--label", "heddle.service="+service)
	return webSite{entry.Addr(), port, process}, err
}

func dockerSite(ctx context.Context, h webHost, network string, port int) (webSite, error) {
	process, err := h.startNginx(ctx, network, publishFlags(port)...)
	return webSite{h.Addr(), port, process}, err
}

// vxlanSite extends a Docker bridge on h to entry, which is its gateway and translates the ports.
func vxlanSite(ctx context.Context, entry, h webHost, port int) (webSite, error) {
	const bridge = `docker network create site --subnet 10.200.0.0/24 --gateway 10.200.0.1 -o com.docker.network.driver.mtu=1450 \
		-o com.docker.network.bridge.name=br0 -o com.docker.network.bridge.inhibit_ipv4=true`
	const gateway = `ip link add br0 up type bridge
		ip addr add 10.200.0.1/24 dev br0
		iptables -A FORWARD -i br0 -j ACCEPT
		iptables -A FORWARD -o br0 -j ACCEPT
		nft 'table ip ports {
			chain in { type nat hook prerouting priority dstnat; tcp dport %d dnat to 10.200.0.2:80; tcp dport %d dnat to 10.200.0.2:%d; }
		}'`
	const tunnel = `ip link add vx0 up master br0 mtu 1450 type vxlan id 1 local %s remote %s dstport 4789
		nft 'table ip untracked {
			chain in { type filter hook prerouting priority raw; udp dport 4789 notrack; }
			chain out { type filter hook output priority raw; udp dport 4789 notrack; }
		}'`
	if err := errors.Join(
		h.Run(ctx, "sh", "-ec", bridge),
		h.Run(ctx, "sh", "-ec", fmt.Sprintf(tunnel, h.Addr(), entry.Addr())),
		entry.Run(ctx, "sh", "-ec", fmt.Sprintf(gateway, port, port+1, flowPort)),
		entry.Run(ctx, "sh", "-ec", fmt.Sprintf(tunnel, entry.Addr(), h.Addr())),
	); err != nil {
		return webSite{}, err
	}

	process, err := h.startNginx(ctx, "site", "--ip", "10.200.0.2")
	return webSite{entry.Addr(), port, process}, err
}

// webHost is a host with Docker and the nginx image.
type webHost struct {
	*lab.Host
	docker *dockerd.Engine
}

func (h webHost) startDocker(ctx context.Context) error {
	// Docker 28 and later do not load br_netfilter, but this machine may have it.
	if err := h.Run(ctx, "sysctl", "-qew", "net.bridge.bridge-nf-call-iptables=0", "net.bridge.bridge-nf-call-ip6tables=0"); err != nil {
		return err
	}
	if err := h.docker.Start(ctx); err != nil {
		return err
	}
	return h.docker.ImportNginx(ctx)
}

// startNginx runs nginx as a single process on the client's core, and returns its directory in /proc.
func (h webHost) startNginx(ctx context.Context, network string, flags ...string) (string, error) {
	pem, err := h.Output(ctx, strings.Fields(newCertificate)...)
	if err != nil {
		return "", err
	}
	script := httpsServerScript + fmt.Sprintf(`echo -n %s >/usr/share/nginx/html/page; exec nginx -g 'daemon off; master_process off;'`, webPage)
	run := []string{"run", "-d", "--network", network, "--env", "PEM=" + pem}
	if network != "host" {
		run = append(run, "--sysctl", withoutPacing)
	}
	id, err := h.docker.Do(ctx, slices.Concat(run, flags, []string{dockerd.Nginx, "sh", "-ec", script})...)
	if err != nil {
		return "", err
	}
	c, err := h.docker.Container(ctx, id)
	if err != nil {
		return "", err
	}

	pid := fmt.Sprint(c.State.Pid)
	return h.Path("/proc/" + pid), h.Run(ctx, "taskset", "-pc", fmt.Sprint(cores()[0]), pid)
}
