package agent

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// notOptions lists the fields of a request that are not options of the endpoint, with the reason.
var notOptions = map[string]string{
	"Name":            "identifies the endpoint",
	"Network":         "identifies the endpoint",
	"Netns":           "locates the workload, anew for each attach",
	"PID":             "locates the workload, anew for each attach",
	"Host":            "locates the workload, anew for each attach",
	"Sandbox":         "locates the workload, anew for each attach",
	"Connect":         "locates the workload, anew for each attach",
	"Container":       "locates the workload; the container stage follows it",
	"Session":         "names a process, whose exit ends the endpoint",
	"BesideEngine":    "only selects the default of IfName",
	"OwnName":         "describes Name; TestStoppedContainerKeepsItsOptions covers it",
	"PortsReserved":   "only skips a check of this request",
	"ContainerHealth": "is a state, which the engine reports anew for each run",
	"Device":          "excludes nearly all options, and a device neither restarts nor migrates",
}

// notFollowed lists the stages that an option does not apply to, with the reason.
var notFollowed = map[[2]string]string{
	{"IfName", "migration"}:     "a virtual machine has no interface in a namespace",
	{"Tap", "migration"}:        "a tap belongs to its host; TestMigrationWarnsOfWhatItLoses covers it",
	{"DNS", "migration"}:        "it is an option of the host",
	{"DNS", "container"}:        "it is an option of the host",
	{"DNS", "lost namespace"}:   "it is an option of the host",
	{"Routing", "migration"}:    "a virtual machine sets its own routes",
	{"DNSServers", "migration"}: "it is an option of containers",
	{"Tap", "container"}:        "a container has no tap",
	{"Tap", "lost namespace"}:   "a virtual machine has no namespace",
}

// everyOption has a value for each option that differs from its default.
var everyOption = overlay.AttachRequest{
	IP: netip.MustParseAddr("10.20.0.4"), IP6: netip.MustParseAddr("fd00:20::4"), MAC: overlay.MAC{2, 5: 7},
	Aliases: []string{"shop"}, Service: "store", Labels: map[string]string{"tier": "front"}, IfName: "net7",
	Tags: []string{"admin"}, Tap: overlay.Tap{Name: "tap7", User: 7, SingleQueue: true}, GwPriority: 7, DNS: true,
	Publish: []overlay.Publish{{Port: 8080, Target: 80, Proto: "tcp"}},
	Allow:   overlay.Allowance{Addresses: []netip.Addr{shared}, Sources: []netip.Prefix{routedSubnet}},
	Routing: overlay.Routing{Metric: 7}, DNSServers: overlay.DNSServers{Network: []netip.Addr{shared}},
	Health: overlay.Health{
		Kind: overlay.HealthHTTP, Port: 80, Path: "/up", Interval: 7e9, Timeout: 3e9, Rise: 3, Fall: 4,
	},
	Bandwidth: overlay.BandwidthUpdate{In: &overlay.Limit{Rate: 50e6, Burst: 1e5}, Out: &overlay.Limit{Rate: 10e6}},
}

// optionsShown returns the options that the API reports for an endpoint.
func optionsShown(e overlay.Endpoint) overlay.AttachRequest {
	return overlay.AttachRequest{
		IP: e.IPv4.Addr(), IP6: e.IPv6.Addr(), MAC: e.MAC, Aliases: e.Aliases, Service: e.Service, Labels: e.Labels,
		IfName: e.Interface, Tags: e.Tags, Tap: e.Tap, GwPriority: e.GwPriority, Publish: e.Publish, Allow: e.Allow,
		Routing: e.Routing, DNSServers: e.DNSServers,
		DNS: e.DNS, Health: e.HealthCheck, Bandwidth: overlay.BandwidthUpdate{In: &e.Bandwidth.In, Out: &e.Bandwidth.Out},
	}
}

// requestField is the path to a field of a request, such as "Allow.Sources".
type requestField string

// optionFields returns the fields of a request that can be set on their own.
func optionFields() (all []requestField) {
	for f := range reflect.TypeFor[overlay.AttachRequest]().Fields() {
		switch {
		case notOptions[f.Name] != "":
		case f.Name == "Allow" || f.Name == "Bandwidth":
			for part := range f.Type.Fields() {
				all = append(all, requestField(f.Name+"."+part.Name))
			}
		default:
			all = append(all, requestField(f.Name))
		}
	}
	return all
}

func (f requestField) of(r *overlay.AttachRequest) reflect.Value {
	v := reflect.ValueOf(r).Elem()
	for name := range strings.SplitSeq(string(f), ".") {
		v = v.FieldByName(name)
	}
	return v
}

// isIn reports whether the endpoint has the field's value in everyOption.
func (f requestField) isIn(e overlay.Endpoint) bool {
	return reflect.DeepEqual(f.of(new(optionsShown(e))).Interface(), f.of(&everyOption).Interface())
}

func (f requestField) isAllocated() bool {
	return slices.Contains([]requestField{"IP", "IP6", "MAC", "IfName", "Tap"}, f)
}

func job() overlay.AttachRequest { return overlay.AttachRequest{Name: "job", Network: "blue"} }

func attachReply(t *testing.T, a *Agent, r overlay.AttachRequest) overlay.AttachReply {
	t.Helper()
	reply, err := a.Attach(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	return reply
}

// publishedVM returns the record of a virtual machine as another node would publish it.
func publishedVM(t *testing.T, r overlay.AttachRequest) *overlay.Claim {
	t.Helper()
	env := newEnvWithAllowance()
	a, stop := start(t, env)
	mustAttach(t, a, r)
	stop()
	var c overlay.Claim
	if err := json.Unmarshal(env.published[len(env.published)-1].Body, &c.Record); err != nil {
		t.Fatal(err)
	}
	c.Record.Owner = other
	return &c
}

// restartFromDisk starts an agent whose endpoints have been through their stored encoding.
func restartFromDisk(t *testing.T, env *fakeEnv, boot string) (*Agent, func()) {
	t.Helper()
	encoded, err := json.Marshal(env.saved.Endpoints)
	if err == nil {
		env.saved.Endpoints = nil
		err = json.Unmarshal(encoded, &env.saved.Endpoints)
	}
	if err != nil {
		t.Fatal(err)
	}
	env.boot = boot
	return start(t, env)
}

// An optionStage attaches r, takes the workload through an event, and returns the last reply.
type optionStage struct {
	run func(t *testing.T, env *fakeEnv, r overlay.AttachRequest) overlay.AttachReply
	// newRequest is set if the event ends with a request that omits the option, after the workload
	// has ended.
	newRequest bool
}

func afterRestart(boot string, then func(*testing.T, *fakeEnv, *Agent) overlay.AttachReply) func(*testing.T, *fakeEnv, overlay.AttachRequest) overlay.AttachReply {
	return func(t *testing.T, env *fakeEnv, r overlay.AttachRequest) overlay.AttachReply {
		a, stop := start(t, env)
		mustAttach(t, a, r)
		stop()
		a, _ = restartFromDisk(t, env, boot)
		return then(t, env, a)
	}
}

func listJob(t *testing.T, env *fakeEnv, a *Agent) overlay.AttachReply {
	return overlay.AttachReply{Endpoint: env.endpoint(t, a, "job")}
}

var optionStages = map[string]optionStage{
	"daemon restart": {run: afterRestart("b1", listJob)},
	"reboot":         {run: afterRestart("b2", listJob)},
	"endpoint update after a reboot": {run: afterRestart("b2", func(t *testing.T, env *fakeEnv, a *Agent) overlay.AttachReply {
		r := job()
		r.Connect, r.Bandwidth.In = true, everyOption.Bandwidth.In
		return overlay.AttachReply{Endpoint: mustAttach(t, a, r)}
	})},
	"attach after a reboot": {newRequest: true, run: afterRestart("b2", func(t *testing.T, _ *fakeEnv, a *Agent) overlay.AttachReply {
		return attachReply(t, a, job())
	})},
	"same attach after a reboot": {run: func(t *testing.T, env *fakeEnv, r overlay.AttachRequest) overlay.AttachReply {
		return afterRestart("b2", func(t *testing.T, _ *fakeEnv, a *Agent) overlay.AttachReply {
			return attachReply(t, a, r)
		})(t, env, r)
	}},
	"lost namespace": {newRequest: true, run: func(t *testing.T, env *fakeEnv, r overlay.AttachRequest) overlay.AttachReply {
		a, _ := start(t, env)
		r.Netns = "/old"
		mustAttach(t, a, r)
		env.set(func() { env.inodes["/old"] = noInode })
		return attachReply(t, a, job())
	}},
	"container": {run: func(t *testing.T, env *fakeEnv, r overlay.AttachRequest) overlay.AttachReply {
		r.PID, r.Container = 7, overlay.ContainerRef{Engine: "/engine", ID: "c1"}
		return afterRestart("b2", func(t *testing.T, env *fakeEnv, a *Agent) overlay.AttachReply {
			if err := a.Reattach(t.Context(), r.Container, 8); err != nil {
				t.Fatal(err)
			}
			reply := listJob(t, env, a)
			if e := reply.Endpoint; e.Namespace != processNS(8) || e.Container != r.Container {
				t.Errorf("the endpoint does not follow the container: %+v", e)
			}
			return reply
		})(t, env, r)
	}},
	"migration": {run: func(t *testing.T, env *fakeEnv, r overlay.AttachRequest) overlay.AttachReply {
		move := job()
		r.Tap.Name, move.Tap.Name = "tap0", "tap1"
		env.claims = []*overlay.Claim{publishedVM(t, r)}
		a, _ := start(t, env)
		return attachReply(t, a, move)
	}},
}

// Every field of a request survives every event, except that a new request for a workload that has
// ended decides, with a warning.
func TestOptionsSurvive(t *testing.T) {
	for _, f := range optionFields() {
		if f.of(&everyOption).IsZero() {
			t.Fatalf("AttachRequest.%s is new; add it to options, everyOption and optionsShown, or to notOptions", f)
		}
		for name, stage := range optionStages {
			if notFollowed[[2]string{string(f), name}] != "" {
				continue
			}
			t.Run(string(f)+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := job()
					f.of(&r).Set(f.of(&everyOption))
					r.Host = r.DNS
					checkStage(t, f, stage, stage.run(t, newEnvWithAllowance(), r))
				})
			})
		}
	}
}

func checkStage(t *testing.T, f requestField, stage optionStage, reply overlay.AttachReply) {
	t.Helper()
	has, warnings := f.isIn(reply.Endpoint), strings.Join(reply.Warnings, "\n")
	if !stage.newRequest {
		if !has || warnings != "" {
			t.Errorf("got %+v with warnings %q, want the option and no warning", reply.Endpoint, warnings)
		}
		return
	}

	if has && !f.isAllocated() {
		t.Errorf("the endpoint has kept an option that the new request omits: %+v", reply.Endpoint)
	}
	if want := map[bool]string{true: "job keeps --", false: "job no longer has --"}[has]; !strings.HasPrefix(warnings, want) {
		t.Errorf("got warnings %q, want %q", warnings, want)
	}
}

func TestAttachAfterRebootReplacesOptionsOnce(t *testing.T) {
	env, r := newFakeEnv(), job()
	r.Tags, r.Publish = []string{"admin", "web"}, []overlay.Publish{{Target: 80, Proto: "tcp"}}
	a, stop := start(t, env)
	before := mustAttach(t, a, r)
	stop()

	a, stop = restartFromDisk(t, env, "b2")
	r.Tags = []string{"web"}
	reply := attachReply(t, a, r)
	if e := reply.Endpoint; e.ID != before.ID || e.IPv4 != before.IPv4 || !slices.Equal(e.Publish, before.Publish) ||
		len(reply.Warnings) != 1 || !strings.Contains(reply.Warnings[0], "no longer has --tag admin in") {
		t.Errorf("got %+v, previously %+v", reply, before)
	}
	stop()
	if got := record(t, env.published[len(env.published)-1]).Tags; !slices.Equal(got, r.Tags) {
		t.Errorf("other nodes see the tags %q", got)
	}

	a, _ = restartFromDisk(t, env, "b2")
	r.Tags = nil
	if reply := attachReply(t, a, r); len(reply.Endpoint.Tags) != 1 || !strings.Contains(fmt.Sprint(reply.Warnings), "keeps --tag web in") {
		t.Errorf("a repeated attach returned %+v, want the tag and a warning", reply)
	}
	r.Tags = []string{"admin"}
	if _, err := a.Attach(t.Context(), r); err == nil || !strings.Contains(err.Error(), "different --tag") {
		t.Errorf("a repeated attach with another tag returned %v", err)
	}
}

func TestMigrationWarnsOfWhatItLoses(t *testing.T) {
	vm := everyOption
	vm.Name, vm.Network, vm.IfName, vm.DNS = "job", "blue", "", false
	vm.Routing, vm.DNSServers = overlay.Routing{}, overlay.DNSServers{}
	vm.Publish = []overlay.Publish{
		{Port: 8080, Target: 80, Proto: "tcp"},
		{Port: 2222, Target: 22, Proto: "tcp"},
		{Addr: netip.MustParseAddr("192.0.2.2"), Port: 8443, Target: 443, Proto: "tcp"},
	}
	for name, tt := range map[string]struct {
		change func(*fakeEnv, *overlay.Record)
		ports  int
		want   []string
	}{
		"host address and tap": {func(*fakeEnv, *overlay.Record) {}, 2, []string{
			"no longer has --publish 192.0.2.2:8443:443/tcp, which", "no longer has --tap-user 7 --tap-single-queue, which",
		}},
		"port in use": {func(env *fakeEnv, _ *overlay.Record) {
			env.listening = []datapath.Port{{Proto: "tcp", Port: 2222}}
		}, 1, []string{"no longer has --publish 2222:22/tcp "}},
		"no longer allowed": {func(env *fakeEnv, _ *overlay.Record) {
			env.def.Allow.Sources = nil
		}, 2, []string{"--allow-source 192.168.50.0/24, which"}},
		"older node": {func(_ *fakeEnv, r *overlay.Record) { r.Options = nil }, 0, []string{
			"any --publish, --health, --gw-priority, --allow-address, --allow-source that", "--tag admin",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			env, move := newEnvWithAllowance(), job()
			env.claims, move.Tap.Name = []*overlay.Claim{publishedVM(t, vm)}, "tap0"
			tt.change(env, &env.claims[0].Record)
			a, _ := start(t, env)
			reply := attachReply(t, a, move)
			if len(reply.Endpoint.Publish) != tt.ports {
				t.Errorf("got ports %v, want %d", reply.Endpoint.Publish, tt.ports)
			}
			for _, want := range tt.want {
				if !strings.Contains(fmt.Sprint(reply.Warnings), want) {
					t.Errorf("the warnings lack %q: %q", want, reply.Warnings)
				}
			}
		})
	}
}

// Peers would reject a larger record, and the VM would be unreachable.
func TestManyPortsDoNotOverflowTheRecord(t *testing.T) {
	vm := job()
	vm.Tap.Name = "tap0"
	for i := range uint16(256) {
		vm.Publish = append(vm.Publish, overlay.Publish{Addr: netip.MustParseAddr("192.0.2.2"), Port: 10000 + 2*i, Target: 10000, Proto: "tcp"})
	}
	if encoded, _ := json.Marshal(publishedVM(t, vm).Record); len(encoded) > overlay.MaxStatement {
		t.Errorf("the record has %d bytes", len(encoded))
	}
}

// An engine's connection replaces a manual attachment only if no option is lost.
func TestEngineCannotDropOptions(t *testing.T) {
	container := overlay.ContainerRef{Engine: "/engine", ID: "c1"}
	engines := map[string]overlay.AttachRequest{
		"docker": {Name: "docker-1", Network: "blue", Sandbox: "/sandbox"},
		"podman": {Name: "job", Network: "blue", Netns: "/sandbox", Labels: map[string]string{plugin.LabelContainer: "c1"}},
	}
	for _, f := range slices.DeleteFunc(optionFields(), func(f requestField) bool { return f == "Tap" || f == "DNS" }) {
		for engine, connect := range engines {
			t.Run(string(f)+"/"+engine, func(t *testing.T) {
				env, r := newEnvWithAllowance(), job()
				r.PID, r.Container = 7, container
				f.of(&r).Set(f.of(&everyOption))
				a, _ := start(t, env)
				mustAttach(t, a, r)
				_, err := a.Attach(t.Context(), connect)
				if overlay.KindOf(err) != overlay.InUse || !f.isIn(env.endpoint(t, a, "job")) {
					t.Errorf("the connection returned %v and left %+v", err, env.endpoint(t, a, "job"))
				}
			})
		}
	}
}

// Docker's request does not identify a container that starts, so both endpoints exist at first.
func TestStoppedContainerKeepsItsOptions(t *testing.T) {
	for want, change := range map[string]func(*overlay.AttachRequest){
		"":             func(*overlay.AttachRequest) {},
		"--tag t,":     func(r *overlay.AttachRequest) { r.Tags = []string{"t"} },
		"the name job": func(r *overlay.AttachRequest) { r.OwnName = true },
	} {
		env, r := newFakeEnv(), job()
		r.PID, r.Container = 7, overlay.ContainerRef{Engine: "/engine", ID: "c1"}
		change(&r)
		a, _ := start(t, env)
		manual := mustAttach(t, a, r)
		env.set(func() { env.inodes[processNS(7)] = noInode })
		if err := a.Reattach(t.Context(), r.Container, 8); err != nil {
			t.Fatal(err)
		}
		env.set(func() { env.inodes[processNS(8)] = noInode })
		docker := mustAttach(t, a, overlay.AttachRequest{Name: "docker-1", Network: "blue", Sandbox: "/sandbox"})

		err := a.Supersede(t.Context(), manual.ID, docker.ID)
		kept := env.endpoint(t, a, "job").ID == manual.ID
		if kept != (want != "") || kept != (err != nil) || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("want an error with %q: got %v, and the manual endpoint was kept: %t", want, err, kept)
		}
	}
}

func TestOptionsOfOlderVMsArePublished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env, vm := newFakeEnv(), job()
		vm.Tap.Name, vm.GwPriority = "tap0", 7
		a, stop := start(t, env)
		mustAttach(t, a, vm)
		stop()
		stored := &env.saved.Records[0].Signed
		stored.Body = bytes.Replace(stored.Body, []byte(`"options"`), []byte(`"unknown"`), 1)

		start(t, env)
		synctest.Wait()
		if r := record(t, env.published[len(env.published)-1]); r.Options == nil || r.Options.GwPriority != 7 {
			t.Errorf("after an upgrade, the record is %+v", r)
		}
	})
}

func TestIneffectiveOptionsWarn(t *testing.T) {
	host := overlay.Network{NetworkSpec: overlay.NetworkSpec{Name: "host", Driver: overlay.DriverHost}}
	for want, tt := range map[string]struct {
		n overlay.Network
		r overlay.AttachRequest
	}{
		"--alias has no effect": {host, overlay.AttachRequest{Aliases: []string{"a"}}},
		"--gw-priority has no":  {host, overlay.AttachRequest{GwPriority: 1}},
		"use --tag":             {blueNet, overlay.AttachRequest{Labels: map[string]string{"heddle.tags": "a"}}},
		"[]":                    {blueNet, overlay.AttachRequest{Labels: map[string]string{"tags": "a", "heddle.proxy": "traefik"}}},
	} {
		if got := fmt.Sprint(ineffectiveOptions(tt.n, tt.r)); !strings.Contains(got, want) {
			t.Errorf("%+v: got %s, want %q", tt.r, got, want)
		}
	}
}
