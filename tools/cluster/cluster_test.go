package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"
)

const oldVersion, newVersion = "v1.0.0", "v1.1.0"

// fakeHost answers the installer's scripts. e2e/scenarios/guides runs them on real hosts.
type fakeHost struct {
	status
	facts                          string // override those of a fresh host
	isLeader, isDown, isUnreadable bool
	failsAfterInstall              bool
	admittedAs                     string // its role in the cluster, after a join that it did not finish
}

type fakeHosts map[string]*fakeHost

type fakeFleet struct {
	hosts     fakeHosts
	unlockErr error
	changes   []string
	builds    [][]string
	calls     int
	lostAt    int // the connection is lost after this call has had its effect
}

func member(role string) *fakeHost {
	return &fakeHost{status: status{Version: oldVersion, Member: true, Cluster: "c", Role: role}}
}

func with(h *fakeHost, change func(*fakeHost)) *fakeHost {
	change(h)
	return h
}

func fourMembers() fakeHosts {
	leader := with(member(manager), func(h *fakeHost) { h.isLeader = true })
	return fakeHosts{"a": leader, "b": member(manager), "c": member(manager), "d": member(worker)}
}

func (hosts fakeHosts) and(name string, h *fakeHost) fakeHosts {
	hosts[name] = h
	return hosts
}

func newFleet(hosts fakeHosts) *fakeFleet {
	f := &fakeFleet{hosts: fakeHosts{}, unlockErr: errors.New("heddle: autolock is not enabled")}
	maps.Copy(f.hosts, hosts)
	return f
}

func (f *fakeFleet) run(targets string, upgrade bool) error {
	return installer{out: io.Discard, upgrade: upgrade, asRoot: f.asRoot, build: f.build}.run(strings.Fields(targets))
}

func (f *fakeFleet) build(architectures, formats []string) (release, error) {
	f.builds = append(f.builds, architectures)
	files := fstest.MapFS{"install.sh": {}, "SHA256SUMS": {}}
	for _, arch := range architectures {
		for _, format := range formats {
			files["heddle_1.1.0_linux_"+arch+"."+format] = &fstest.MapFile{}
		}
	}
	return release{files, newVersion}, nil
}

func (f *fakeFleet) asRoot(target, script string, stdin io.Reader) (string, error) {
	f.hosts[target] = cmp.Or(f.hosts[target], &fakeHost{})
	f.hosts[target].Name = target
	out, err := f.answer(f.hosts[target], script, stdin)
	if f.calls++; f.calls == f.lostAt || f.hosts[target].isUnreadable {
		return "", errors.New("connection lost")
	}
	return out, err
}

func (f *fakeFleet) answer(h *fakeHost, script string, stdin io.Reader) (string, error) {
	has := func(text string) bool { return strings.Contains(script, text) }
	record := func(change string) { f.changes = append(f.changes, change+" "+h.Name) }
	switch {
	case has("HDL1"):
		return "", errors.New("a token is on the command line")
	case has("inspect"):
		out := fmt.Sprintf("%s\nname=%s\ntime=%d\narch=amd64\nformat=deb\n", h.facts, h.Name, time.Now().Unix())
		if h.Version != "" {
			out += toJSON(h.status)
		}
		return out, nil
	case has("heddle status"):
		return toJSON(h.status), nil
	case has("heddle node ls"):
		return toJSON(f.nodes()), nil
	case has("heddle unlock-key"):
		return "", f.unlockErr
	case has("heddle token create") && has("--uses 1 ") && h.Role == manager:
		return "HDL1-" + strings.Fields(script)[3], nil
	case has("install.sh"):
		h.Version, h.isDown = newVersion, h.failsAfterInstall
		record("install")
	case has("heddle backup"):
		record("backup")
	case has("heddle init"):
		h.Member, h.Cluster, h.Role = true, "c", manager
		record("init")
	case has("heddle join"):
		token, _ := io.ReadAll(stdin)
		h.Member, h.Cluster, h.Role = true, "c", strings.TrimPrefix(string(token), "HDL1-")
		record(h.Role)
	case !has("heddle doctor"):
		return "", fmt.Errorf("unexpected script %q", script)
	}
	return "", nil
}

func (f *fakeFleet) nodes() (nodes []node) {
	for _, name := range slices.Sorted(maps.Keys(f.hosts)) {
		h := f.hosts[name]
		n := node{Name: name, Role: cmp.Or(h.Role, h.admittedAs), Version: h.Version, Status: "ready", ManagerStatus: "Reachable"}
		if h.isLeader {
			n.ManagerStatus = "Leader"
		}
		if h.isDown {
			n.Status = "down"
		}
		if n.Role != "" {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

func toJSON(v any) string {
	text, _ := json.Marshal(v)
	return string(text)
}

func TestChangesAndRefusals(t *testing.T) {
	idle := status{Version: oldVersion}
	down := func(h *fakeHost) { h.isDown = true }
	fromSource := func(h *fakeHost) { h.facts = "obstacle=source build" }
	for name, c := range map[string]struct {
		targets      string
		hosts        fakeHosts // the others are fresh
		upgrade      bool
		changes, err string
	}{
		"one host":           {targets: "a", changes: "install a, init a"},
		"two hosts":          {targets: "a b", changes: "install a, install b, init a, worker b"},
		"three hosts":        {targets: "a b c", changes: "install a, install b, install c, init a, manager b, manager c"},
		"nothing to do":      {targets: "d c b a", hosts: fourMembers()},
		"a new first host":   {targets: "e d b", hosts: fourMembers(), changes: "install e, worker e"},
		"no second manager":  {targets: "a b c", hosts: fakeHosts{"a": member(manager), "b": member(worker)}, changes: "install c, worker c"},
		"a replaced manager": {targets: "a b c d", hosts: fourMembers().and("a", &fakeHost{}), changes: "install a, manager a"},
		"a running daemon":   {targets: "a", hosts: fakeHosts{"a": {status: idle, facts: "obstacle=source build"}}, changes: "init a"},
		"an unfinished join": {targets: "a c", hosts: fourMembers().and("c", &fakeHost{status: idle, admittedAs: manager}), changes: "manager c"},
		"a member's clock":   {targets: "a d", hosts: fourMembers().and("d", with(member(worker), func(h *fakeHost) { h.facts = "time=1" }))},

		"no hosts":            {err: "no hosts given"},
		"an option":           {targets: "a -v", err: `invalid host "-v"`},
		"an unreachable host": {targets: "a b c", hosts: fakeHosts{"c": {isUnreadable: true}}, err: "c: connection lost"},
		"all obstacles":       {targets: "a b c", hosts: fakeHosts{"b": {facts: "obstacle=old"}, "c": {facts: "obstacle=full"}}, err: "b: old\nc: full"},
		"a stopped daemon":    {targets: "a b", hosts: fakeHosts{"b": {facts: "state=/var/lib/heddle"}}, err: "start the daemon"},
		"a locked manager":    {targets: "a b", hosts: fakeHosts{"b": {status: status{Version: oldVersion, Cluster: "c", Problems: []string{"locked"}}}}, err: "b: locked"},
		"only workers":        {targets: "e d", hosts: fourMembers(), err: "add one of that cluster's managers"},
		"two clusters":        {targets: "a e f", hosts: fourMembers().and("f", with(member(worker), func(h *fakeHost) { h.Cluster = "x" })), err: "but f is in x"},
		"one name twice":      {targets: "a b", hosts: fakeHosts{"b": {facts: "name=a"}}, err: "the same host name"},
		"a reinstalled host":  {targets: "a d", hosts: fourMembers().and("d", &fakeHost{admittedAs: worker}), err: "heddle node rm d"},
		"a wrong clock":       {targets: "a b", hosts: fakeHosts{"b": {facts: "time=1"}}, err: "its clock differs"},
		"a missing interface": {targets: "a", hosts: fakeHosts{"a": {facts: "missing-interface=eth1"}}, err: "set ADVERTISE"},

		"an upgrade":             {targets: "a b c d e", upgrade: true, hosts: fourMembers(), changes: "backup a, install d, install b, install c, install a, install e, worker e"},
		"another worker is down": {targets: "a", upgrade: true, hosts: fourMembers().and("d", with(member(worker), down)), changes: "backup a, install a"},
		"a manager is down":      {targets: "a b", upgrade: true, hosts: fourMembers().and("c", with(member(manager), down)), err: "the manager c is not ready"},
		"a source build":         {targets: "a d", upgrade: true, hosts: fourMembers().and("a", with(member(manager), fromSource)), err: "a: source build"},
		"a downgrade":            {targets: "a d", upgrade: true, hosts: fourMembers().and("a", with(member(manager), func(h *fakeHost) { h.Version = "v2.0.0" })), err: "newer than"},
		"the same version":       {targets: "a", upgrade: true, hosts: fakeHosts{"a": with(member(manager), func(h *fakeHost) { h.Version = newVersion })}},
		"a node does not return": {
			targets: "a b c d", upgrade: true, hosts: fourMembers().and("b", with(member(manager), func(h *fakeHost) { h.failsAfterInstall = true })),
			changes: "backup a, install d, install b", err: "b did not return",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(c.hosts)
				err := f.run(c.targets, c.upgrade)
				if (err == nil) != (c.err == "") || !strings.Contains(fmt.Sprint(err), c.err) {
					t.Errorf("got the error %v, want %q", err, c.err)
				}
				if got := strings.Join(f.changes, ", "); got != c.changes {
					t.Errorf("got the changes %q, want %q", got, c.changes)
				}
			})
		})
	}
}

func TestUpgradeRefusesAutolock(t *testing.T) {
	for _, answer := range []error{nil, errors.New("no quorum")} {
		f := newFleet(fourMembers())
		f.unlockErr = answer
		if err := f.run("a b c d", true); !strings.Contains(fmt.Sprint(err), "autolock") || len(f.changes) > 0 {
			t.Errorf("after the answer %v: got %v and the changes %q", answer, err, f.changes)
		}
		if err := f.run("a e", false); err != nil {
			t.Errorf("adding a host failed: %v", err)
		}
	}
}

func TestSecondRunFinishesTheFirst(t *testing.T) {
	const targets = "a b c d"
	whole := newFleet(nil)
	if err := whole.run(targets, false); err != nil {
		t.Fatal(err)
	}
	for call := 1; call <= whole.calls; call++ {
		f := newFleet(nil)
		f.lostAt = call
		if f.run(targets, false) == nil {
			t.Errorf("the loss of call %d was not reported", call)
		}
		if err := f.run(targets, false); err != nil || !slices.Equal(f.changes, whole.changes) {
			t.Errorf("after the loss of call %d: got %v and the changes %q, want %q", call, err, f.changes, whole.changes)
		}
	}
}

func TestPackagesAreBuiltOnlyForNewHosts(t *testing.T) {
	f := newFleet(fakeHosts{"b": {facts: "arch=arm64\nformat=rpm"}})
	err := errors.Join(f.run("a b c", false), f.run("a b c", false), f.run("a b c d", false))
	if got, want := fmt.Sprint(f.builds), "[[amd64 arm64] [] [amd64]]"; err != nil || got != want {
		t.Errorf("got the builds %s and %v, want %s", got, err, want)
	}
}

func TestTargets(t *testing.T) {
	for target, want := range map[string]string{
		"n1": " -- n1", "admin@n1.example.com": " -- admin@n1.example.com", "192.0.2.1:22": " -p 22 -- 192.0.2.1", "root@[2001:db8::1]": " -- root@2001:db8::1",
		"-v": "", "root@-v": "", "n1,n2": "", "n1;n2": "", "n1:x": "", "n1\n": "",
	} {
		if err := checkTargets([]string{target}); (err == nil) != (want != "") {
			t.Errorf("%q: got %v", target, err)
		} else if err == nil && !strings.HasSuffix(strings.Join(sshArguments(target), " "), want) {
			t.Errorf("%q: got %q, want %q at the end", target, sshArguments(target), want)
		}
	}
}

func TestQuotedTextStaysText(t *testing.T) {
	const text = "it's \"$HOME\" `id` \\ *;\n"
	if got, err := exec.Command("sh", "-c", "printf %s "+quote(text)).Output(); err != nil || string(got) != text {
		t.Errorf("got %q and %v, want %q", got, err, text)
	}
}

func TestFirewallRulesNameTheNodes(t *testing.T) {
	fresh := host{target: "b", address: "2001:db8::2", firewall: "firewalld"}
	got := firewallAdvice(plan{
		hosts: []host{{target: "a", firewall: "ufw"}, fresh, {target: "c"}},
		nodes: []node{{Addr: "192.0.2.1:5377"}}, joins: []join{{host: fresh}},
	})
	for _, want := range []string{
		"on a:\n  ufw allow from 192.0.2.1 to any app heddle\n  ufw allow from 2001:db8::2 ",
		"on b:\n  firewall-cmd", "family=ipv4 source address=192.0.2.1 ", "family=ipv6 source address=2001:db8::2 ",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the advice lacks %q:%s", want, got)
		}
	}
}
