//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// deviceEnv is a cluster and a home router. The devices are namespaces behind the router's
// symmetric NAT, and run the stock wg-quick.
type deviceEnv struct {
	testEnv
	router *lab.Host
}

// device is a row of device ls.
type device struct {
	Name, Node, PublicKey  string
	IPv4, IPv6             string
	Tags                   []string
	Expires, LastHandshake time.Time
}

func (d device) addrs() []netip.Addr {
	return []netip.Addr{netip.MustParsePrefix(d.IPv4).Addr(), netip.MustParsePrefix(d.IPv6).Addr()}
}

// devices returns the devices that a host lists, by name.
func (env testEnv) devices(h *lab.Host, flags ...string) map[string]device {
	env.t.Helper()
	var rows []device
	env.heddleJSON(h, &rows, append([]string{"device", "ls", "--format", "json"}, flags...)...)
	all := map[string]device{}
	for _, d := range rows {
		all[d.Name] = d
	}
	return all
}

// plugIn creates the namespace of a device in its own subnet behind the router.
func (env deviceEnv) plugIn(name string, subnet int) {
	env.t.Helper()
	env.sh(env.router, fmt.Sprintf(`ip netns add %[1]s
		ip link add to-%[1]s up type veth peer wlan0 netns %[1]s
		ip addr add 172.30.%[2]d.1/24 dev to-%[1]s
		ip -n %[1]s addr add 172.30.%[2]d.2/24 dev wlan0
		ip -n %[1]s link set wlan0 up
		ip -n %[1]s link set lo up
		ip -n %[1]s route add default via 172.30.%[2]d.1`, name, subnet))
}

// connect brings up a device's tunnel, replacing any earlier one. It omits the DNS line, for which
// wg-quick needs resolvconf.
func (env deviceEnv) connect(name, config string) {
	env.t.Helper()
	file := "/run/" + name + ".conf"
	if _, err := os.Stat(env.router.Path(file)); err == nil {
		env.sh(env.router, "ip netns exec "+name+" wg-quick down "+file)
		env.waitFor(slowTimeout, "wireguard-go has exited", func(ctx context.Context) error {
			return env.router.Run(ctx, "test", "!", "-e", "/run/wireguard/"+name+".sock")
		})
	}
	config = regexp.MustCompile(`(?m)^DNS.*$`).ReplaceAllString(config, "")
	env.must(os.WriteFile(env.router.Path(file), []byte(config+"\n"), 0o600))
	env.sh(env.router, "ip netns exec "+name+" wg-quick up "+file)
}

// awaitPage waits until a workload or device fetches a page that contains every text in want.
func (env testEnv) awaitPage(h *lab.Host, from string, to netip.Addr, want ...string) {
	env.t.Helper()
	env.waitFor(slowTimeout, from+" fetches from "+to.String(), func(context.Context) error {
		got, err := env.httpGet(h, from, netip.AddrPortFrom(to, 80).String())
		for _, text := range want {
			if err == nil && !strings.Contains(got, text) {
				err = fmt.Errorf("got %q, want it to contain %q", got, text)
			}
		}
		return err
	})
}

// awaitPrinted waits until a command in a namespace prints text, even if it fails.
func (env testEnv) awaitPrinted(h *lab.Host, in, text string, args []string) {
	env.t.Helper()
	env.waitFor(slowTimeout, fmt.Sprint(args[1:], " in ", in), func(ctx context.Context) error {
		out, err := h.Output(ctx, inNetns(in, args)...)
		if e, ok := errors.AsType[*lab.ExitError](err); ok {
			out += e.Stderr
		}
		if !strings.Contains(out, text) {
			return fmt.Errorf("got %.200q, want it to contain %q", out, text)
		}
		return nil
	})
}

// wgSetting returns the value of a key in a WireGuard configuration.
func wgSetting(config, key string) string {
	_, rest, _ := strings.Cut(config, "\n"+key+" = ")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// Laptops and phones with the stock WireGuard tools are endpoints of a network.
func TestDevices(t *testing.T) {
	t.Parallel()
	testenv.NeedTools(t, "wg", "wg-quick", "wireguard-go", "curl")
	env := deviceEnv{testEnv: startCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})}
	manager, worker := env.Host(1), env.Host(2)
	env.router = env.Host(3)
	env.markModified(env.router)
	env.startResolvers(manager, worker)
	env.sh(env.router, `sysctl -qw net.ipv4.ip_forward=1
		nft 'table ip home { chain out { type nat hook postrouting priority 100; oifname eth0 masquerade fully-random; }; }'`)
	env.plugIn("laptop", 1)
	env.plugIn("phone", 2)

	env.heddle(manager, "network", "create", "blue", "--ipv6", "--subnet", "10.70.0.0/24")
	env.heddle(manager, "service", "create", "shop", "--network", "blue", "--port", "80")
	env.heddle(manager, "service", "create", "empty", "--network", "blue", "--port", "80")
	env.heddle(manager, "attach", "web", "--network", "blue", "--service", "shop", "--tag", "shop")
	env.heddle(worker, "attach", "db", "--network", "blue")
	web, db := env.endpoint(manager, "web"), env.endpoint(worker, "db")
	vips := env.inspectService(manager, "blue/shop").VIPs
	env.serveIn(manager, "web")
	env.serveIn(worker, "db")
	env.serveIn(env.router, "laptop")

	var config string
	env.waitFor(slowTimeout, "the cluster accepts devices", func(ctx context.Context) (err error) {
		config, err = env.Do(ctx, worker, "device", "add", "laptop", "--network", "blue", "--tag", "admin")
		return err
	})
	if t.Failed() {
		return
	}
	env.connect("laptop", config)
	laptop := env.devices(worker)["laptop"]
	phoneKey := env.stdout(env.router, "wg genkey")
	addPhone := []string{
		"device", "add", "phone", "--public-key", env.stdout(env.router, "echo "+phoneKey+" | wg pubkey"), "--network",
	}
	connectPhone := func(env deviceEnv, config string) device {
		env.connect("phone", strings.Replace(config, "[Interface]\n", "[Interface]\nPrivateKey = "+phoneKey+"\n", 1))
		return env.devices(worker)["phone"]
	}
	step := func(name string, run func(t *testing.T, env deviceEnv)) {
		t.Run(name, func(t *testing.T) {
			env := env
			env.t = t
			run(t, env)
		})
	}
	checkLaptop := func(env deviceEnv) {
		env.t.Helper()
		for i, own := range laptop.addrs() {
			env.awaitPage(env.router, "laptop", endpointAddrs(web)[i], "from web", own.String())
			env.awaitPage(env.router, "laptop", endpointAddrs(db)[i], "from db", own.String())
			env.awaitPage(env.router, "laptop", vips[i], "from web", own.String())
			env.awaitPage(manager, "web", own, "from laptop", endpointAddrs(web)[i].String())
			env.awaitPage(worker, "db", own, "from laptop", endpointAddrs(db)[i].String())
		}
	}

	rotated := make(chan error, 1)
	go func() { // takes several seconds, so it runs beside the first steps
		_, err := env.Do(t.Context(), worker, "key", "rotate")
		rotated <- err
	}()
	step("traffic", func(_ *testing.T, env deviceEnv) {
		checkLaptop(env)
		for i, empty := range env.inspectService(manager, "blue/empty").VIPs {
			page := func(a netip.Addr) string { return "http://" + netip.AddrPortFrom(a, 80).String() }
			env.awaitPrinted(env.router, "laptop", "refused", probe.Args("fetch", page(empty)))
			env.awaitPrinted(env.router, "laptop", "4194304", []string{
				"curl", "-s", "-m", "20", "--noproxy", "*", "-o", "/dev/null", "-w", "%{size_download}", page(vips[i]) + "/bulk",
			})
			// Larger than the tunnel's MTU, so the sender must fragment it after an ICMP error.
			env.awaitPrinted(manager, "web", " 1 received",
				[]string{"ping", "-c", "1", "-W", "1", "-s", "1350", laptop.addrs()[i].String()})
		}
	})
	step("DNS", func(_ *testing.T, env deviceEnv) {
		server, _, _ := strings.Cut(wgSetting(config, "DNS"), ",")
		env.awaitPrinted(env.router, "laptop", vips[0].String(), probe.Args("ask", "-server", server, "shop.heddle.internal"))
		env.awaitPrinted(manager, "web", laptop.addrs()[0].String(), probe.Args("ask", "laptop"))

		env.heddle(manager, "service", "update", "shop", "--alias-add", "*.shop.example")
		env.awaitPrinted(env.router, "laptop", vips[0].String(), probe.Args("ask", "-server", server, "www.shop.example"))
	})
	step("list", func(t *testing.T, env deviceEnv) {
		private := wgSetting(config, "PrivateKey")
		if d := env.devices(worker)["laptop"]; d.LastHandshake.IsZero() || !d.Expires.IsZero() ||
			d.PublicKey != env.stdout(env.router, "echo "+private+" | wg pubkey") {
			t.Errorf("the worker lists %+v, want the configuration's key, a handshake and no expiry", d)
		}
		env.waitFor(slowTimeout, "the manager lists the device", func(context.Context) error {
			if d := env.devices(manager)["laptop"]; d.Node != worker.Name() || fmt.Sprint(d.Tags) != "[admin]" {
				return fmt.Errorf("got %+v", d)
			}
			return nil
		})
	})
	step("refusals", func(_ *testing.T, env deviceEnv) {
		add := func(name string, flags ...string) []string {
			return append([]string{"device", "add", name, "--network", "blue"}, flags...)
		}
		env.heddleFails(worker, 1, []string{"already exists", "device rm laptop"}, add("laptop")...)
		env.heddleFails(worker, 1, []string{"laptop already has the public key"}, add("other", "--public-key", laptop.PublicKey)...)
		env.heddleFails(worker, 1, []string{"this node's"}, add("other", "--public-key", wgSetting(config, "PublicKey"))...)
		env.heddleFails(worker, 1, []string{"a workload named db"}, add("db")...)
		env.heddleFails(worker, 1, []string{"in use in network blue on node n1"}, add("web")...)
		env.heddleFails(worker, 1, []string{"laptop is a device"}, "attach", "laptop", "--network", "blue")
		env.heddleFails(worker, 1, []string{"cannot have bandwidth limits"}, "endpoint", "update", "laptop", "--rate-in", "1mbit")
		env.heddleFails(worker, 1, []string{"not found"}, "device", "rm", "db")
		env.waitFor(slowTimeout, "device rm names the device's node", func(context.Context) error {
			if out := env.shell(manager.Name(), "heddle device rm laptop"); !strings.Contains(out, "connects to node n2") {
				return errors.New(out)
			}
			return nil
		})
		env.startServer(manager, probe.Args("answer", "-port", "5382"))
		env.heddleFails(manager, 1, []string{"port 5382 .* in use", "device-port"}, add("other")...)
		if _, listed := env.devices(manager, "--local")["other"]; listed {
			env.t.Error("a device that could not be added is listed")
		}
	})
	step("two devices", func(t *testing.T, env deviceEnv) {
		first := env.heddle(worker, append(addPhone, "blue")...)
		if again := env.heddle(worker, append(addPhone, "blue")...); again != first {
			t.Errorf("repeating the command printed\n%s\nwant\n%s", again, first)
		}
		phone := connectPhone(env, first)
		for i, own := range phone.addrs() {
			env.awaitPage(env.router, "phone", laptop.addrs()[i], "from laptop", own.String())
		}
		// The phone takes the laptop's address. The server counts the requests that arrive from it.
		env.sh(worker, fmt.Sprintf(`ip netns exec db nft 'table ip seen { chain in { type filter hook input priority 0
			ip saddr %s icmp type echo-request counter; }; }'`, laptop.addrs()[0]))
		env.sh(env.router, fmt.Sprintf("ip -n phone addr add %s/32 dev phone", laptop.addrs()[0]))
		if env.router.Run(t.Context(), inNetns("phone",
			[]string{"ping", "-c", "1", "-W", "1", "-I", laptop.addrs()[0].String(), db.IPv4.Addr().String()})...) == nil {
			t.Error("the phone got a reply with the laptop's address")
		}
		if got := env.stdout(worker, "ip netns exec db nft list table ip seen"); !strings.Contains(got, "packets 0 ") {
			t.Errorf("a packet with a spoofed source arrived:\n%s", got)
		}
		env.awaitPrinted(env.router, "laptop", " 1 received", []string{"ping", "-c", "1", "-W", "1", db.IPv4.Addr().String()})
		if got := env.stdout(worker, "ip netns exec db nft list table ip seen"); strings.Contains(got, "packets 0 ") {
			t.Errorf("the laptop's own request was not counted:\n%s", got)
		}
		env.sh(env.router, fmt.Sprintf("ip -n phone addr del %s/32 dev phone", laptop.addrs()[0]))

		env.awaitPage(env.router, "phone", db.IPv4.Addr(), "from db")
		env.heddle(worker, "device", "rm", "phone")
		if env.ping(env.router, "phone", db.IPv4.Addr()) == nil {
			t.Error("the phone reaches a workload after device rm has returned")
		}
	})
	step("overlapping network", func(t *testing.T, env deviceEnv) {
		env.heddle(manager, "network", "create", "red", "--internal", "--subnet", "10.70.0.0/24")
		env.heddle(worker, "attach", "vault", "--network", "red", "--ip", db.IPv4.Addr().String())
		env.serveIn(worker, "vault")
		env.heddleFails(worker, 1, []string{"laptop"}, append(addPhone, "red", "--ip", laptop.addrs()[0].String())...)
		connectPhone(env, env.heddle(worker, append(addPhone, "red")...))
		env.awaitPage(env.router, "phone", db.IPv4.Addr(), "from vault")
		env.awaitPage(env.router, "laptop", db.IPv4.Addr(), "from db")
		if env.ping(env.router, "phone", laptop.addrs()[0]) == nil {
			t.Error("a device reaches a device in another network")
		}
		env.heddle(worker, "device", "rm", "phone")
		env.heddle(worker, "detach", "vault")
	})
	step("key rotation", func(_ *testing.T, env deviceEnv) {
		env.must(<-rotated)
		checkLaptop(env)
	})
	step("doctor", func(t *testing.T, env deviceEnv) {
		env.heddle(manager, "service", "rm", "blue/empty")
		env.heddle(worker, "device", "add", "offline", "--network", "blue", "--expires", "30d")
		if left := time.Until(env.devices(worker)["offline"].Expires); left < 29*24*time.Hour || left > 31*24*time.Hour {
			t.Errorf("the device expires in %v, want 30 days", left)
		}
		for _, h := range []*lab.Host{manager, worker} {
			env.awaitHealthyWithin(slowTimeout, h, "with a device that is offline")
		}
	})
	step("restart and expiry", func(_ *testing.T, env deviceEnv) {
		env.heddle(worker, "device", "add", "guest", "--network", "blue", "--expires", "2s")
		env.restartDaemon(worker)
		checkLaptop(env)
		env.waitFor(slowTimeout, "only the expired device is removed", func(context.Context) error {
			if all := env.devices(worker); all["laptop"].Name == "" || all["guest"].Name != "" {
				return fmt.Errorf("got %+v", all)
			}
			return nil
		})
	})
	step("reboot", func(_ *testing.T, env deviceEnv) {
		env.markModified(worker)
		env.must(worker.KillDaemon())
		env.simulateReboot(worker)
		env.must(worker.StartDaemon())
		env.awaitRecovered(worker)
		env.awaitPage(worker, "db", web.IPv4.Addr(), "from web") // its namespace exists again
		env.serveIn(worker, "db")
		env.connect("laptop", config) // otherwise WireGuard waits 15 s before it starts a new session
		checkLaptop(env)
	})
	step("policy", func(_ *testing.T, env deviceEnv) {
		connectPhone(env, env.heddle(worker, append(addPhone, "blue")...))
		env.serveIn(worker, "db")
		env.awaitPage(env.router, "phone", vips[0], "from web")
		env.awaitPage(env.router, "laptop", db.IPv4.Addr(), "from db")
		checkExternalDNS := func() {
			server, _, _ := strings.Cut(wgSetting(config, "DNS"), ",")
			env.checkDNSAnswer(env.router, "laptop", "NOERROR 192.0.2.53", "-server", server, "laptop.example")
		}

		env.sh(manager, `echo 'mode = "audit"' | heddle policy apply blue -`)
		env.waitFor(slowTimeout, "the draft has a workload's lookup", func(context.Context) error {
			env.queryDNS(worker, "db", "db.example")
			if draft := env.shell(manager.Name(), "heddle policy suggest blue"); !strings.Contains(draft, "db.example") {
				return errors.New(draft)
			}
			return nil
		})
		checkExternalDNS()
		if draft := env.shell(manager.Name(), "heddle policy suggest blue"); strings.Contains(draft, "laptop.example") {
			env.t.Errorf("the draft has a device's lookup:\n%s", draft)
		}

		env.sh(manager, `printf '%s\n' 'mode = "enforce"' '[[allow]]' 'from = ["tag:admin"]' 'to = ["tag:shop"]' \
			'ports = ["80/tcp"]' | heddle policy apply blue -`)
		for from, to := range map[string]netip.Addr{"phone": vips[0], "laptop": db.IPv4.Addr()} {
			env.waitFor(slowTimeout, "the policy denies "+from, func(context.Context) error {
				if page, err := env.httpGet(env.router, from, netip.AddrPortFrom(to, 80).String()); err == nil {
					return fmt.Errorf("got %q", page)
				}
				return nil
			})
		}
		env.awaitPage(env.router, "laptop", vips[0], "from web")
		env.awaitPrinted(worker, "db", "NXDOMAIN", probe.Args("ask", "db.example"))
		checkExternalDNS()
	})
}
