//go:build linux

package robustness

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// action carries out a step. c is the state before it.
type action func(b *testbed, c *model.Cluster, s model.Step)

var workloadActions = map[string]action{
	"attach": func(b *testbed, _ *model.Cluster, s model.Step) {
		args := []string{s.Name}
		if s.Value == model.Proxy {
			args = append(args, "--label", "heddle.proxy=traefik")
		}
		b.attach(s, args...)
	},
	"attach-netns": attachOwnNamespace,
	"reattach": func(b *testbed, c *model.Cluster, s model.Step) {
		w := c.Workloads[s.Name]
		bare := model.Step{Name: s.Name, Host: w.Host, Network: w.Networks()[0]}
		if w.Kind == model.OwnNamespace {
			attachOwnNamespace(b, c, bare)
		} else {
			b.attach(bare, s.Name)
		}
	},
	"attach-tap": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.attach(s, s.Name, "--tap", tapOf(s.Name))
		b.bootGuest(s.Host, s.Name)
	},
	"migrate": func(b *testbed, c *model.Cluster, s model.Step) {
		w := c.Workloads[s.Name]
		b.heddle(s.Host, "attach", s.Name, "--network", w.Networks()[0], "--tap", tapOf(s.Name))
		b.haltGuest(w.Host, s.Name)
		b.bootGuest(s.Host, s.Name)
	},
	"device-add": addDevice,
	"docker-run": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.runInNetwork(s, "--restart", cmp.Or(s.Value, "no"))
	},
	"attach-container": func(b *testbed, _ *model.Cluster, s model.Step) {
		// Docker connects no further networks to a container that has none.
		b.sh(s.Host, "docker network inspect local >/dev/null 2>&1 || docker network create --internal local")
		b.runContainer(s, "--network", "local")
		b.attach(s, "--container", s.Name)
	},
	"docker-connect-attached": func(b *testbed, c *model.Cluster, s model.Step) {
		w := c.Workloads[s.Name]
		b.awaitDockerNetwork(w.Host, w.Networks()[0])
		b.note(w.Host, "docker network connect %s %s", w.Networks()[0], s.Name)
		if _, stderr, err := b.attempt(w.Host, "docker", "network", "connect", w.Networks()[0], s.Name); !strings.Contains(stderr, "would lose") {
			b.must(err)
		}
	},
	"docker-stop": func(b *testbed, c *model.Cluster, s model.Step) {
		b.docker(c.Workloads[s.Name].Host, "stop", containerOf(c, s.Name))
	},
	"docker-restart": func(b *testbed, c *model.Cluster, s model.Step) {
		w := c.Workloads[s.Name]
		for _, network := range w.Networks() {
			b.awaitDockerNetwork(w.Host, network)
		}
		if c.Hosts[w.Host].Drained {
			b.refuse(w.Host, "does not accept new endpoints", "docker", "restart", s.Name)
			return
		}
		b.docker(w.Host, "restart", containerOf(c, s.Name))
	},
	"taken-port": func(b *testbed, c *model.Cluster, s model.Step) {
		host, port := c.Workloads[s.Name].Host, c.Workloads[s.Name].Endpoints[s.Network].Port
		b.sh(host, "busybox httpd -f -p 127.0.0.1:"+port+" >/dev/null 2>&1 & echo $! >/run/holder.pid")
		b.await("a process has the port", func(ctx context.Context) error {
			return b.host(host).Run(ctx, "sh", "-c", "ss -Hlt sport = :"+port+" | grep .")
		})
		b.refuse(host, "refused by heddle", "docker", "start", s.Name)
		b.sh(host, "kill $(cat /run/holder.pid)")
		b.await(s.Name+" has its network", func(ctx context.Context) error {
			return b.host(host).Run(ctx, "sh", "-c", "docker inspect -f '{{json .NetworkSettings.Networks}}' "+s.Name+` | grep '"`+s.Network+`":'`)
		})
	},
	"interrupted-start": func(b *testbed, c *model.Cluster, s model.Step) {
		host := c.Workloads[s.Name].Host
		b.do(b.host(host).PauseDaemon)
		b.sh(host, "docker start "+s.Name+" >/dev/null 2>&1 &")
		b.await("Docker's call waits for the daemon", func(ctx context.Context) error {
			return b.host(host).Run(ctx, "sh", "-c", `ss -Hlx | awk '$5 ~ /plugins.heddle/ && $3 > 0' | grep .`)
		})
		b.stopDaemon(host, "kill")
		b.startDaemon(host)
	},
	"dockerd-restart": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.note(s.Host, "systemctl stop docker")
		b.do(b.engines[s.Host].Stop)
		b.startDocker(s.Host)
	},
	"docker-prune": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.docker(s.Host, "system", "prune", "--force")
	},
	"compose-up": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.compose(s.Host, s.Value, "up", "--detach")
	},
	"compose-down": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.compose(s.Host, "1", "down")
	},
	"remove":     removeWorkload,
	"connect":    connect,
	"disconnect": disconnect,
	"limit": func(b *testbed, c *model.Cluster, s model.Step) {
		rate := s.Rate
		if rate == "" {
			rate = "unlimited"
		}
		b.heddle(c.Workloads[s.Name].Host, "endpoint", "update", s.Name, "--network", s.Network, "--rate-out", rate)
	},
	"retag": func(b *testbed, c *model.Cluster, s model.Step) {
		w, flag := c.Workloads[s.Name], "--tag-add"
		if w.Endpoints[s.Network].HasTag(s.Tag) {
			flag = "--tag-rm"
		}
		b.heddle(w.Host, "endpoint", "update", s.Name, "--network", s.Network, flag, s.Tag)
	},
}

func attachFlags(o model.Options) []string {
	var flags []string
	for _, f := range []struct{ name, value, suffix string }{
		{"--tag", o.Tag, ""},
		{"--service", o.Service, ""},
		{"--rate-out", o.Rate, ""},
		{"--publish", o.Port, ":80"},
		{"--ip", o.IP, ""},
	} {
		if f.value != "" {
			flags = append(flags, f.name, f.value+f.suffix)
		}
	}
	return flags
}

func driverOptions(o model.Options) []string {
	var options []string
	if o.Tag != "" {
		options = append(options, "heddle.tags="+o.Tag)
	}
	if o.Rate != "" {
		options = append(options, "rate-out="+o.Rate)
	}
	return options
}

// bulkyLabels makes an endpoint's record too large for one packet.
var bulkyLabels = []string{"--label", "a=" + strings.Repeat("x", 250), "--label", "b=" + strings.Repeat("x", 250)}

func (b *testbed) attach(s model.Step, args ...string) {
	args = append([]string{"attach", "--network", s.Network}, args...)
	if s.Service != "" {
		args = append(args, bulkyLabels...)
	}
	b.heddle(s.Host, append(args, attachFlags(s.Options)...)...)
}

func attachOwnNamespace(b *testbed, _ *model.Cluster, s model.Step) {
	b.run(s.Host, "ip", "netns", "add", s.Name)
	b.run(s.Host, "ip", "-n", s.Name, "link", "set", "lo", "up")
	b.attach(s, s.Name, "--netns", s.Name)
}

func removeWorkload(b *testbed, c *model.Cluster, s model.Step) {
	w := c.Workloads[s.Name]
	switch {
	case w.Kind.InDocker():
		b.docker(w.Host, "rm", "--force", s.Name)
	case w.Kind == model.Device:
		b.heddle(w.Host, "device", "rm", s.Name)
		b.run(outsideHost, "ip", "netns", "exec", s.Name, "wg-quick", "down", "/run/"+s.Name+".conf")
	case w.Kind == model.VM:
		b.haltGuest(w.Host, s.Name)
		fallthrough
	default:
		b.heddle(w.Host, "detach", s.Name, "--grace", "1s")
	}
}

func connect(b *testbed, c *model.Cluster, s model.Step) {
	w := c.Workloads[s.Name]
	if !w.Kind.InDocker() {
		b.heddle(w.Host, append([]string{"network", "connect", s.Network, s.Name}, attachFlags(s.Options)...)...)
		return
	}

	args := []string{"network", "connect", s.Network, s.Name}
	for _, option := range driverOptions(s.Options) {
		args = append(args, "--driver-opt", option)
	}
	b.awaitDockerNetwork(w.Host, s.Network)
	b.docker(w.Host, args...)
}

func disconnect(b *testbed, c *model.Cluster, s model.Step) {
	w := c.Workloads[s.Name]
	if w.Kind.InDocker() {
		b.docker(w.Host, "network", "disconnect", s.Network, s.Name)
		return
	}
	b.heddle(w.Host, "network", "disconnect", s.Network, s.Name, "--grace", "1s")
}

// awaitDockerNetwork waits for the daemon to mirror a network into a Docker that has just started
// or pruned it.
func (b *testbed) awaitDockerNetwork(host, network string) {
	b.await(network+" appears in Docker on "+host, func(ctx context.Context) error {
		return b.engines[host].Get(ctx, "/networks/"+network, &struct{}{})
	})
}

// runInNetwork runs a container that Docker connects to the step's network.
func (b *testbed) runInNetwork(s model.Step, flags ...string) {
	b.awaitDockerNetwork(s.Host, s.Network)
	network := "name=" + s.Network
	for _, option := range driverOptions(s.Options) {
		network += ",driver-opt=" + option
	}

	flags = append(flags, "--network", network)
	if s.Service != "" {
		flags = append(flags, "--label", "heddle.service="+s.Service)
	}
	if s.Port != "" {
		flags = append(flags, "-p", s.Port+":80")
	}
	b.runContainer(s, flags...)
}

func (b *testbed) runContainer(s model.Step, flags ...string) {
	args := append([]string{"run", "--detach", "--name", s.Name, "--stop-timeout", "3600"}, flags...)
	b.docker(s.Host, append(args, dockerd.Busybox, "sh", "-c", containerScript)...)
}

// replicaName is the name of Compose's container on every host.
const replicaName = "shop-web-1"

func containerOf(c *model.Cluster, workload string) string {
	if c.Workloads[workload].Kind == model.Replica {
		return replicaName
	}
	return workload
}

const composeFile = `services:
  web:
    image: %s
    command: sleep 100000
    stop_signal: SIGKILL
    networks: {shop: {driver_opts: {heddle.tags: web}}}
networks:
  shop:
    name: shop
    driver: heddle
    labels: {revision: "%s"}
    ipam: {driver: heddle, config: [{subnet: %s.0.0/24}]}
`

func (b *testbed) compose(host, revision string, args ...string) {
	const path = "/run/compose.yml"
	b.writeFile(host, path, fmt.Sprintf(composeFile, dockerd.Busybox, revision, model.Subnets[model.Shop]))
	b.docker(host, append([]string{"compose", "--project-name", "shop", "--file", path}, args...)...)
}

func tapOf(vm string) string { return "tap-" + vm }

// bootGuest stands in for a VM with a namespace, a relay to the tap, and busybox's DHCP client.
func (b *testbed) bootGuest(host, name string) {
	var e cluster.Endpoint
	b.await("the tap of "+name+" is ready", func(ctx context.Context) error {
		out, err := b.host(host).Output(ctx, "heddle", "endpoint", "ls", "--local", "--filter", "name="+name, "--format", "{{json .}}")
		if err == nil {
			err = json.Unmarshal([]byte(out), &e)
		}
		if err == nil && e.State != "ready" {
			err = fmt.Errorf("it is %s", e.State)
		}
		return err
	})

	b.run(host, "ip", "netns", "add", name)
	b.do(func() (err error) {
		b.guests[name], err = b.host(host).Start(lab.Command{Args: probe.Args("guest", tapOf(name), "/run/netns/"+name, "eth0")})
		return err
	})
	b.await(name+" has a NIC", func(ctx context.Context) error {
		return b.host(host).Run(ctx, "ip", "-n", name, "link", "set", "eth0", "address", e.MAC, "up")
	})

	b.writeFile(host, "/run/dhcp", `#!/bin/sh
test $1 = bound || exit 0
ip link set $interface mtu $mtu; ip address replace $ip/$mask dev $interface; ip route replace default via $router
`)
	b.sh(host, "chmod +x /run/dhcp; ip netns exec "+name+" busybox udhcpc -nqf -T1 -t20 -i eth0 -s /run/dhcp")
}

func (b *testbed) haltGuest(host, name string) {
	b.do(b.guests[name].Kill)
	b.run(host, "ip", "netns", "del", name)
}

var (
	dnsLine        = regexp.MustCompile(`(?m)^DNS.*$`) // wg-quick would need resolvconf for it
	allowedIPsLine = regexp.MustCompile(`(?m)^AllowedIPs.*$`)
)

// addDevice connects a namespace behind the outside host with wg-quick.
func addDevice(b *testbed, _ *model.Cluster, s model.Step) {
	config := b.heddle(s.Host, append([]string{"device", "add", s.Name, "--network", s.Network}, attachFlags(s.Options)...)...)
	config = dnsLine.ReplaceAllString(config, "")
	config = allowedIPsLine.ReplaceAllString(config, "AllowedIPs = "+model.Subnets[s.Network]+".0.0/16") // also future subnets
	file := "/run/" + s.Name + ".conf"
	b.writeFile(outsideHost, file, config+"\n")

	b.sh(outsideHost, fmt.Sprintf(`ip netns add %[1]s
		ip link add link eth0 name wlan0 netns %[1]s type macvlan
		ip -n %[1]s address add 192.168.77.$((130 + %[2]s %% 100))/24 dev wlan0
		ip -n %[1]s link set wlan0 up
		ip netns exec %[1]s wg-quick up %[3]s`, s.Name, strings.TrimPrefix(s.Name, "w"), file))
}
