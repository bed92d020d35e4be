//go:build linux

package containers

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

const (
	dockerOption = "com.docker.network."
	secondAddr4  = "192.168.77.99" // further addresses of the runtimes' host
	secondAddr6  = "fd00:99::99"
)

// appliedOption is a network with options, and the check that they are in force.
type appliedOption struct {
	driver  string
	options string // separated by spaces; a leading dot stands for dockerOption
	only    string // the runtime, if the others lack the option
	check   func(optionEnv)
}

var appliedOptions = []appliedOption{
	{driver: "overlay", options: ".driver.mtu=1300", check: optionEnv.checkMTU},
	{driver: "bridge", options: ".driver.mtu=1300", check: optionEnv.checkMTU},
	{driver: "overlay", options: ".container_iface_prefix=lan", only: "docker", check: optionEnv.checkPrefix},
	{driver: "bridge", options: ".container_iface_prefix=lan", only: "docker", check: optionEnv.checkPrefix},
	{driver: "overlay", options: "encrypted=true", check: optionEnv.checkEncrypted},
	{driver: "overlay", options: "multicast=true multicast-rate=1", check: optionEnv.checkMulticast},
	{driver: "bridge", options: ".bridge.enable_icc=false", check: optionEnv.checkIsolated},
	{driver: "bridge", options: ".host_ipv4=" + secondAddr4 + " .host_ipv6=" + secondAddr6, check: optionEnv.checkSources},
	{driver: "bridge", options: ".bridge.host_binding_ipv4=127.0.0.1", check: openOnlyAt("127.0.0.1")},
	{driver: "bridge", options: ".bridge.host_binding_ipv4=" + secondAddr4, check: openOnlyAt(secondAddr4)},
	{driver: "bridge", options: ".bridge.host_binding_ipv4=::", check: openOnlyAt(secondAddr6)},
}

// optionRuntime has the shell commands of a runtime. $net is the network, and $flags has its options.
// start creates the workload web in /run/netns/web, with port 80 published on 8080 and on a random port.
type optionRuntime struct{ name, create, start, remove string }

var optionRuntimes = []optionRuntime{
	{
		name:   "attach",
		create: "heddle network create -d $driver $flags $net",
		start:  "heddle attach web --network $net -p 8080:80 -p 80",
		remove: "heddle detach web; heddle network rm $net",
	},
	{
		name:   "docker",
		create: "docker network create -d heddle --ipam-driver heddle -o driver=$driver $flags $net",
		start: "docker run -d --name web --network $net -p 8080:80 -p 80 " + dockerd.Busybox + ` sleep 1000
			ip netns attach web $(docker inspect -f '{{.State.Pid}}' web)`,
		remove: "ip netns del web; docker rm -f web; docker network rm $net",
	},
	{
		name:   "podman",
		create: "podman network create -d heddle -o driver=$driver $flags $net",
		start: `podman run -d --name web --network $net -p 8080:80 -p 80 busybox sleep 1000
			ip netns attach web $(podman inspect -f '{{.State.Pid}}' web)`,
		remove: "ip netns del web; podman rm -f -t 0 web; podman network rm $net; heddle network rm $net",
	},
	{
		name:   "cni",
		create: "heddle network create -d $driver $flags $net; heddle cni install --network $net",
		start: `ip netns add web; ip -n web link set lo up
			CAP_ARGS='{"portMappings": [{"hostPort": 8080, "containerPort": 80}, {"hostPort": 40000, "containerPort": 80}]}' ` +
			cnitool("add", "$net", "web"), // a CNI runtime chooses random ports itself
		remove: cnitool("del", "$net", "web") + "; ip netns del web; heddle network rm $net",
	},
}

// Each option that the support matrix calls "applied" has a case in TestAppliedOptions.
func TestSupportMatrixHasCases(t *testing.T) {
	page, err := os.ReadFile("../../../docs/support.md")
	if err != nil {
		t.Fatal(err)
	}

	var documented, tested []string
	optionName := regexp.MustCompile("`([^`=]+)[^`]*`")
	for line := range strings.Lines(string(page)) {
		cells := strings.Split(line, "|")
		for column, driver := range map[int]string{2: "overlay", 3: "bridge"} {
			if len(cells) <= column || !strings.HasPrefix(strings.TrimSpace(cells[column]), "applied") {
				continue
			}
			for _, match := range optionName.FindAllStringSubmatch(cells[1], -1) {
				documented = append(documented, driver+":"+match[1])
			}
		}
	}
	for _, c := range appliedOptions {
		for option := range strings.FieldsSeq(c.options) {
			name, _, _ := strings.Cut(strings.TrimPrefix(option, "."), "=")
			tested = append(tested, c.driver+":"+name)
		}
	}

	slices.Sort(documented)
	slices.Sort(tested)
	if tested = slices.Compact(tested); !slices.Equal(documented, tested) {
		t.Errorf("docs/support.md calls these options applied:\n%s\nbut appliedOptions has cases for:\n%s", documented, tested)
	}
}

// optionEnv is a dual-stack network in which a runtime has started the workload web.
type optionEnv struct {
	harness.Env
	host, outside *lab.Host
	peerHost      *lab.Host // for a second workload
	network       string
}

// Packets show that each "applied" option of the support matrix is in force, through each runtime.
//
//heddle:tier release
func TestAppliedOptions(t *testing.T) {
	harness.Parallel(t)
	t.Run("complete", TestSupportMatrixHasCases)
	harness.NeedDocker(t)
	base, h, outside := harness.StartEgressCluster(t)
	base.PrepareForRuntimes(h)
	base.StartEngines([]*lab.Host{h})
	base.UsePodman(h, "netavark")
	base.Heddle(h, "podman", "install")
	base.Sh(h, "ip addr add "+secondAddr4+"/24 dev eth0 && ip addr add "+secondAddr6+"/128 dev eth0 nodad")
	base.Sh(outside, "ip route add "+secondAddr6+" dev eth0")

	for _, runtime := range optionRuntimes {
		for i, c := range appliedOptions {
			if c.only != "" && c.only != runtime.name {
				continue
			}
			t.Run(runtime.name+"/"+c.driver+" "+c.options, func(t *testing.T) {
				env := optionEnv{base.InSubtest(t), h, outside, outside, fmt.Sprint(runtime.name, i)}
				if c.driver == "bridge" {
					env.peerHost = h
				}
				env.startWeb(runtime, c)
				c.check(env)
			})
		}
	}
}

// startWeb creates the network and the workload, which are removed when the test ends.
func (env optionEnv) startWeb(runtime optionRuntime, c appliedOption) {
	flags := strings.NewReplacer(" .", " -o "+dockerOption, " ", " -o ").Replace(" " + c.options)
	variables := fmt.Sprintf("net=%s driver=%s flags='--ipv6%s'\n", env.network, c.driver, flags)
	env.T.Cleanup(func() {
		if err := env.host.Run(context.Background(), "sh", "-c", variables+runtime.remove); err != nil {
			env.T.Error(err)
		}
	})

	env.Sh(env.host, "set -e; "+variables+runtime.create+"\n"+runtime.start)
	env.AwaitNetworks(env.host, "web", env.network)
}

func (env optionEnv) attachPeer() cluster.Endpoint {
	return env.Attach(env.peerHost, "peer", env.network)
}

func (env optionEnv) checkMTU() {
	for _, to := range harness.EndpointAddrs(env.attachPeer()) {
		env.Must(env.PingUnfragmented(env.host, "web", 1300, []netip.Addr{to}))
		if env.PingUnfragmented(env.host, "web", 1301, []netip.Addr{to}) == nil {
			env.T.Errorf("a packet above the MTU reaches %s", to)
		}
	}
}

func (env optionEnv) checkPrefix() {
	env.Sh(env.host, "ip netns exec web ping -c 1 -W 5 -I lan0 "+env.attachPeer().IPv4.Addr().String())
}

func (env optionEnv) checkEncrypted() {
	peer := env.attachPeer()
	env.ServeIn(env.peerHost, "peer")
	env.AwaitShell(env.host, "ip netns exec web ping -c 1 -W 1 "+peer.IPv4.Addr().String())

	stopCapture := env.StartCapture("from peer", env.host)
	env.CheckHTTPResponse(env.host, "web", peer.IPv4.Addr().String(), "peer", "")
	if c := stopCapture(); c.Frames == 0 || c.Found > 0 {
		env.T.Errorf("underlay capture: %+v", c)
	}
}

func (env optionEnv) checkMulticast() {
	const group, burst = "239.1.1.1:7100", 100
	peer := env.Subscribe(env.peerHost, "peer", env.network)
	web := harness.Subscriber{Endpoint: env.Endpoint(env.host, "web"), Host: env.host}
	env.WaitFor(harness.SlowTimeout, "multicast reaches the other host", func(ctx context.Context) error {
		if err := web.Publish(ctx, "one", 1, group); err != nil || peer.Received("one", group) > 0 {
			return err
		}
		return fmt.Errorf("nothing has arrived for %s", group)
	})

	env.MustPublish(web, "burst", burst, group)
	env.AwaitMarker("burst", web, peer)
	if got := peer.Received("burst", group); got > burst/2 {
		env.T.Errorf("%d of %d datagrams passed a limit of one per second", got, burst)
	}
}

func (env optionEnv) checkIsolated() {
	peer := env.attachPeer()
	env.ServeIn(env.host, "peer")
	for _, to := range harness.EndpointAddrs(peer) {
		at := netip.AddrPortFrom(to, 80).String()
		env.CheckHTTPResponse(env.host, "peer", at, "peer", "")
		if got, err := env.HTTPGet(env.host, "web", at); err == nil {
			env.T.Errorf("web reaches %s: %q", at, got)
		}
	}
	env.CheckHTTPResponse(env.host, "web", env.outside.Addr().String(), "outside", "")
}

func (env optionEnv) checkSources() {
	env.CheckHTTPResponse(env.host, "web", env.outside.Addr().String(), "outside", secondAddr4)
	env.CheckHTTPResponse(env.host, "web", "["+env.outside.Addr6().String()+"]", "outside", secondAddr6)
}

// openOnlyAt returns a check that the published ports answer at just one of the host's addresses.
func openOnlyAt(open string) func(optionEnv) {
	return func(env optionEnv) {
		env.ServeIn(env.host, "web")
		var local []struct{ Publish []struct{ Port uint16 } }
		env.Must(cluster.Daemon(env.host).Get(env.T.Context(), "/v1/endpoints?local=1", &local))
		if len(local) != 1 || len(local[0].Publish) != 2 {
			env.T.Fatalf("got %+v, want one endpoint with two ports", local)
		}

		clients := map[string]*lab.Host{
			"127.0.0.1": env.host, env.host.Addr().String(): env.outside, secondAddr4: env.outside, secondAddr6: env.outside,
		}
		for addr, client := range clients {
			for _, p := range local[0].Publish {
				at := netip.AddrPortFrom(netip.MustParseAddr(addr), p.Port).String()
				if got, err := env.HTTPGet(client, "", at); (err == nil) != (addr == open) {
					env.T.Errorf("GET http://%s = %q, %v; want an answer only at %s", at, got, err, open)
				}
			}
		}
	}
}
