//go:build linux

package networks

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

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
func devices(env harness.Env, h *lab.Host, flags ...string) map[string]device {
	env.T.Helper()
	var rows []device
	env.HeddleJSON(h, &rows, append([]string{"device", "ls", "--format", "json"}, flags...)...)
	all := map[string]device{}
	for _, d := range rows {
		all[d.Name] = d
	}
	return all
}

// awaitPage waits until a workload or device fetches a page that contains every text in want.
func awaitPage(env harness.Env, h *lab.Host, from string, to netip.Addr, want ...string) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, from+" fetches from "+to.String(), func(context.Context) error {
		got, err := env.HTTPGet(h, from, netip.AddrPortFrom(to, 80).String())
		for _, text := range want {
			if err == nil && !strings.Contains(got, text) {
				err = fmt.Errorf("got %q, want it to contain %q", got, text)
			}
		}
		return err
	})
}

// awaitPrinted waits until a command in a namespace prints text, even if it fails.
func awaitPrinted(env harness.Env, h *lab.Host, in, text string, args []string) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, fmt.Sprint(args[1:], " in ", in), func(ctx context.Context) error {
		out, err := h.Output(ctx, harness.InNetns(in, args)...)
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
	harness.Parallel(t)
	testenv.NeedTools(t, "wg", "wg-quick", "wireguard-go", "curl")
	env := harness.DeviceEnv{Env: harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})}
	manager, worker := env.Host(1), env.Host(2)
	env.Router = env.Host(3)
	env.MarkModified(env.Router)
	env.StartResolvers(manager, worker)
	env.Sh(env.Router, `sysctl -qw net.ipv4.ip_forward=1
		nft 'table ip home { chain out { type nat hook postrouting priority 100; oifname eth0 masquerade fully-random; }; }'`)
	env.PlugIn("laptop", 1)
	env.PlugIn("phone", 2)

	env.Heddle(manager, "network", "create", "blue", "--ipv6", "--subnet", "10.70.0.0/24")
	env.Heddle(manager, "service", "create", "shop", "--network", "blue", "--port", "80")
	env.Heddle(manager, "service", "create", "empty", "--network", "blue", "--port", "80")
	env.Heddle(manager, "attach", "web", "--network", "blue", "--service", "shop", "--tag", "shop")
	env.Heddle(worker, "attach", "db", "--network", "blue")
	web, db := env.Endpoint(manager, "web"), env.Endpoint(worker, "db")
	vips := env.InspectService(manager, "blue/shop").VIPs
	env.ServeIn(manager, "web")
	env.ServeIn(worker, "db")
	env.ServeIn(env.Router, "laptop")

	var config string
	env.WaitFor(harness.SlowTimeout, "the cluster accepts devices", func(ctx context.Context) (err error) {
		config, err = env.Do(ctx, worker, "device", "add", "laptop", "--network", "blue", "--tag", "admin")
		return err
	})
	if t.Failed() {
		return
	}
	env.Connect("laptop", config)
	laptop := devices(env.Env, worker)["laptop"]
	phoneKey := env.Stdout(env.Router, "wg genkey")
	addPhone := []string{
		"device", "add", "phone", "--public-key", env.Stdout(env.Router, "echo "+phoneKey+" | wg pubkey"), "--network",
	}
	connectPhone := func(env harness.DeviceEnv, config string) device {
		env.Connect("phone", strings.Replace(config, "[Interface]\n", "[Interface]\nPrivateKey = "+phoneKey+"\n", 1))
		return devices(env.Env, worker)["phone"]
	}
	step := func(name string, run func(t *testing.T, env harness.DeviceEnv)) {
		t.Run(name, func(t *testing.T) {
			env := env
			env.T = t
			run(t, env)
		})
	}
	checkLaptop := func(env harness.DeviceEnv) {
		env.T.Helper()
		for i, own := range laptop.addrs() {
			awaitPage(env.Env, env.Router, "laptop", harness.EndpointAddrs(web)[i], "from web", own.String())
			awaitPage(env.Env, env.Router, "laptop", harness.EndpointAddrs(db)[i], "from db", own.String())
			awaitPage(env.Env, env.Router, "laptop", vips[i], "from web", own.String())
			awaitPage(env.Env, manager, "web", own, "from laptop", harness.EndpointAddrs(web)[i].String())
			awaitPage(env.Env, worker, "db", own, "from laptop", harness.EndpointAddrs(db)[i].String())
		}
	}

	rotated := make(chan error, 1)
	go func() { // takes several seconds, so it runs beside the first steps
		_, err := env.Do(t.Context(), worker, "key", "rotate")
		rotated <- err
	}()
	step("traffic", func(_ *testing.T, env harness.DeviceEnv) {
		checkLaptop(env)
		for i, empty := range env.InspectService(manager, "blue/empty").VIPs {
			page := func(a netip.Addr) string { return "http://" + netip.AddrPortFrom(a, 80).String() }
			awaitPrinted(env.Env, env.Router, "laptop", "refused", probe.Args("fetch", page(empty)))
			awaitPrinted(env.Env, env.Router, "laptop", "4194304", []string{
				"curl", "-s", "-m", "20", "--noproxy", "*", "-o", "/dev/null", "-w", "%{size_download}", page(vips[i]) + "/bulk",
			})
			// Larger than the tunnel's MTU, so the sender must fragment it after an ICMP error.
			awaitPrinted(env.Env, manager, "web", " 1 received",
				[]string{"ping", "-c", "1", "-W", "1", "-s", "1350", laptop.addrs()[i].String()})
		}
	})
	step("DNS", func(_ *testing.T, env harness.DeviceEnv) {
		server, _, _ := strings.Cut(wgSetting(config, "DNS"), ",")
		awaitPrinted(env.Env, env.Router, "laptop", vips[0].String(), probe.Args("ask", "-server", server, "shop.heddle.internal"))
		awaitPrinted(env.Env, manager, "web", laptop.addrs()[0].String(), probe.Args("ask", "laptop"))

		env.Heddle(manager, "service", "update", "shop", "--alias-add", "*.shop.example")
		awaitPrinted(env.Env, env.Router, "laptop", vips[0].String(), probe.Args("ask", "-server", server, "www.shop.example"))
	})
	step("list", func(t *testing.T, env harness.DeviceEnv) {
		private := wgSetting(config, "PrivateKey")
		if d := devices(env.Env, worker)["laptop"]; d.LastHandshake.IsZero() || !d.Expires.IsZero() ||
			d.PublicKey != env.Stdout(env.Router, "echo "+private+" | wg pubkey") {
			t.Errorf("the worker lists %+v, want the configuration's key, a handshake and no expiry", d)
		}
		env.WaitFor(harness.SlowTimeout, "the manager lists the device", func(context.Context) error {
			if d := devices(env.Env, manager)["laptop"]; d.Node != worker.Name() || fmt.Sprint(d.Tags) != "[admin]" {
				return fmt.Errorf("got %+v", d)
			}
			return nil
		})
	})
	step("refusals", func(_ *testing.T, env harness.DeviceEnv) {
		add := func(name string, flags ...string) []string {
			return append([]string{"device", "add", name, "--network", "blue"}, flags...)
		}
		env.HeddleFails(worker, 1, []string{"already exists", "device rm laptop"}, add("laptop")...)
		env.HeddleFails(worker, 1, []string{"laptop already has the public key"}, add("other", "--public-key", laptop.PublicKey)...)
		env.HeddleFails(worker, 1, []string{"this node's"}, add("other", "--public-key", wgSetting(config, "PublicKey"))...)
		env.HeddleFails(worker, 1, []string{"a workload named db"}, add("db")...)
		env.HeddleFails(worker, 1, []string{"in use in network blue on node n1"}, add("web")...)
		env.HeddleFails(worker, 1, []string{"laptop is a device"}, "attach", "laptop", "--network", "blue")
		env.HeddleFails(worker, 1, []string{"cannot have bandwidth limits"}, "endpoint", "update", "laptop", "--rate-in", "1mbit")
		env.HeddleFails(worker, 1, []string{"not found"}, "device", "rm", "db")
		env.WaitFor(harness.SlowTimeout, "device rm names the device's node", func(context.Context) error {
			if out := env.Transcript(manager.Name(), "heddle device rm laptop"); !strings.Contains(out, "connects to node n2") {
				return errors.New(out)
			}
			return nil
		})
		env.StartServer(manager, probe.Args("answer", "-port", "5382"))
		env.HeddleFails(manager, 1, []string{"port 5382 .* in use", "device-port"}, add("other")...)
		if _, listed := devices(env.Env, manager, "--local")["other"]; listed {
			env.T.Error("a device that could not be added is listed")
		}
	})
	step("two devices", func(t *testing.T, env harness.DeviceEnv) {
		first := env.Heddle(worker, append(addPhone, "blue")...)
		if again := env.Heddle(worker, append(addPhone, "blue")...); again != first {
			t.Errorf("repeating the command printed\n%s\nwant\n%s", again, first)
		}
		phone := connectPhone(env, first)
		for i, own := range phone.addrs() {
			awaitPage(env.Env, env.Router, "phone", laptop.addrs()[i], "from laptop", own.String())
		}
		// The phone takes the laptop's address. The server counts the requests that arrive from it.
		env.Sh(worker, fmt.Sprintf(`ip netns exec db nft 'table ip seen { chain in { type filter hook input priority 0
			ip saddr %s icmp type echo-request counter; }; }'`, laptop.addrs()[0]))
		env.Sh(env.Router, fmt.Sprintf("ip -n phone addr add %s/32 dev phone", laptop.addrs()[0]))
		if env.Router.Run(t.Context(), harness.InNetns("phone",
			[]string{"ping", "-c", "1", "-W", "1", "-I", laptop.addrs()[0].String(), db.IPv4.Addr().String()})...) == nil {
			t.Error("the phone got a reply with the laptop's address")
		}
		if got := env.Stdout(worker, "ip netns exec db nft list table ip seen"); !strings.Contains(got, "packets 0 ") {
			t.Errorf("a packet with a spoofed source arrived:\n%s", got)
		}
		awaitPrinted(env.Env, env.Router, "laptop", " 1 received", []string{"ping", "-c", "1", "-W", "1", db.IPv4.Addr().String()})
		if got := env.Stdout(worker, "ip netns exec db nft list table ip seen"); strings.Contains(got, "packets 0 ") {
			t.Errorf("the laptop's own request was not counted:\n%s", got)
		}
		env.Sh(env.Router, fmt.Sprintf("ip -n phone addr del %s/32 dev phone", laptop.addrs()[0]))

		awaitPage(env.Env, env.Router, "phone", db.IPv4.Addr(), "from db")
		env.Heddle(worker, "device", "rm", "phone")
		if env.Ping(env.Router, "phone", db.IPv4.Addr()) == nil {
			t.Error("the phone reaches a workload after device rm has returned")
		}
	})
	step("overlapping network", func(t *testing.T, env harness.DeviceEnv) {
		env.Heddle(manager, "network", "create", "red", "--internal", "--subnet", "10.70.0.0/24")
		env.Heddle(worker, "attach", "vault", "--network", "red", "--ip", db.IPv4.Addr().String())
		env.ServeIn(worker, "vault")
		env.HeddleFails(worker, 1, []string{"laptop"}, append(addPhone, "red", "--ip", laptop.addrs()[0].String())...)
		connectPhone(env, env.Heddle(worker, append(addPhone, "red")...))
		awaitPage(env.Env, env.Router, "phone", db.IPv4.Addr(), "from vault")
		awaitPage(env.Env, env.Router, "laptop", db.IPv4.Addr(), "from db")
		if env.Ping(env.Router, "phone", laptop.addrs()[0]) == nil {
			t.Error("a device reaches a device in another network")
		}
		env.Heddle(worker, "device", "rm", "phone")
		env.Heddle(worker, "detach", "vault")
	})
	step("key rotation", func(_ *testing.T, env harness.DeviceEnv) {
		env.Must(<-rotated)
		checkLaptop(env)
	})
	step("doctor", func(t *testing.T, env harness.DeviceEnv) {
		env.Heddle(manager, "service", "rm", "blue/empty")
		env.Heddle(worker, "device", "add", "offline", "--network", "blue", "--expires", "30d")
		if left := time.Until(devices(env.Env, worker)["offline"].Expires); left < 29*24*time.Hour || left > 31*24*time.Hour {
			t.Errorf("the device expires in %v, want 30 days", left)
		}
		for _, h := range []*lab.Host{manager, worker} {
			env.AwaitHealthyWithin(harness.SlowTimeout, h, "with a device that is offline")
		}
	})
	step("restart and expiry", func(_ *testing.T, env harness.DeviceEnv) {
		env.Heddle(worker, "device", "add", "guest", "--network", "blue", "--expires", "2s")
		env.RestartDaemon(worker)
		checkLaptop(env)
		env.WaitFor(harness.SlowTimeout, "only the expired device is removed", func(context.Context) error {
			if all := devices(env.Env, worker); all["laptop"].Name == "" || all["guest"].Name != "" {
				return fmt.Errorf("got %+v", all)
			}
			return nil
		})
	})
	step("reboot", func(_ *testing.T, env harness.DeviceEnv) {
		env.MarkModified(worker)
		env.Must(worker.KillDaemon())
		env.SimulateReboot(worker)
		env.Must(worker.StartDaemon())
		env.AwaitRecovered(worker)
		awaitPage(env.Env, worker, "db", web.IPv4.Addr(), "from web") // its namespace exists again
		env.ServeIn(worker, "db")
		env.Connect("laptop", config) // otherwise WireGuard waits 15 s before it starts a new session
		checkLaptop(env)
	})
	step("policy", func(_ *testing.T, env harness.DeviceEnv) {
		connectPhone(env, env.Heddle(worker, append(addPhone, "blue")...))
		env.ServeIn(worker, "db")
		awaitPage(env.Env, env.Router, "phone", vips[0], "from web")
		awaitPage(env.Env, env.Router, "laptop", db.IPv4.Addr(), "from db")
		checkExternalDNS := func() {
			server, _, _ := strings.Cut(wgSetting(config, "DNS"), ",")
			env.CheckDNSAnswer(env.Router, "laptop", "NOERROR 192.0.2.53", "-server", server, "laptop.example")
		}

		env.Sh(manager, `echo 'mode = "audit"' | heddle policy apply blue -`)
		env.WaitFor(harness.SlowTimeout, "the draft has a workload's lookup", func(context.Context) error {
			env.QueryDNS(worker, "db", "db.example")
			if draft := env.Shell(manager.Name(), "heddle policy suggest blue"); !strings.Contains(draft, "db.example") {
				return errors.New(draft)
			}
			return nil
		})
		checkExternalDNS()
		if draft := env.Shell(manager.Name(), "heddle policy suggest blue"); strings.Contains(draft, "laptop.example") {
			env.T.Errorf("the draft has a device's lookup:\n%s", draft)
		}

		env.Sh(manager, `printf '%s\n' 'mode = "enforce"' '[[allow]]' 'from = ["tag:admin"]' 'to = ["tag:shop"]' \
			'ports = ["80/tcp"]' | heddle policy apply blue -`)
		for from, to := range map[string]netip.Addr{"phone": vips[0], "laptop": db.IPv4.Addr()} {
			env.WaitFor(harness.SlowTimeout, "the policy denies "+from, func(context.Context) error {
				if page, err := env.HTTPGet(env.Router, from, netip.AddrPortFrom(to, 80).String()); err == nil {
					return fmt.Errorf("got %q", page)
				}
				return nil
			})
		}
		awaitPage(env.Env, env.Router, "laptop", vips[0], "from web")
		awaitPrinted(env.Env, worker, "db", "NXDOMAIN", probe.Args("ask", "db.example"))
		checkExternalDNS()
	})
}
