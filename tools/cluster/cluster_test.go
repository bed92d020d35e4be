package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	oldVersion, newVersion = "v1.0.0", "v1.1.0"

	listener5377 = `listener=tcp   LISTEN 0      511    [::1]:5377 [::]:* users:(("nginx",pid=7,fd=5))`
)

// fakeHost answers the installer's scripts. e2e/scenarios/guides runs them on real hosts.
type fakeHost struct {
	status
	facts                          string // override those of a fresh host
	isLeader, isDown, isUnreadable bool
	failsAfterInstall              bool
	admittedAs                     string // its role in the cluster, after a join that it did not finish
	probes                         string // what probe.sh prints
	level                          *int   // in `heddle node ls`; nil for overlay.Level
	failsToJoin                    bool
	advertised                     string // the flag of its init or join
}

type fakeHosts map[string]*fakeHost

type fakeFleet struct {
	hosts     fakeHosts
	unlockErr error
	changes   []string
	builds    [][]string
	calls     int
	lostAt    int // the connection is lost after this call has had its effect
	ctrlCAt   int // likewise for an interrupt
	ctrlC     func()
	advertise string
	tokens    []token
	out       strings.Builder
	mu        sync.Mutex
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
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	f.ctrlC = cancel
	return installer{out: &f.out, upgrade: upgrade, advertise: f.advertise, asRoot: f.asRoot, build: f.build}.run(ctx, strings.Fields(targets))
}

func (f *fakeFleet) build(_ context.Context, architectures, formats []string) (release, error) {
	f.builds = append(f.builds, architectures)
	files := fstest.MapFS{"install.sh": {}, "SHA256SUMS": {}}
	for _, arch := range architectures {
		for _, format := range formats {
			files["heddle_1.1.0_linux_"+arch+"."+format] = &fstest.MapFile{}
		}
	}
	return release{files, newVersion}, nil
}

func (f *fakeFleet) asRoot(ctx context.Context, target, script string, stdin io.Reader) (string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	f.hosts[target] = cmp.Or(f.hosts[target], &fakeHost{})
	f.hosts[target].Name = target
	out, err := f.answer(f.hosts[target], script, stdin)
	if f.calls++; f.calls == f.lostAt || f.hosts[target].isUnreadable {
		return "", errors.New("connection lost")
	}
	if f.calls == f.ctrlCAt {
		f.ctrlC()
	}
	return out, errors.Join(err, ctx.Err())
}

func (f *fakeFleet) answer(h *fakeHost, script string, stdin io.Reader) (string, error) {
	has := func(text string) bool { return strings.Contains(script, text) }
	record := func(change string) { f.changes = append(f.changes, change+" "+h.Name) }
	if flag := regexp.MustCompile(`--advertise-addr='(.*?)'`).FindStringSubmatch(script); flag != nil {
		h.advertised = flag[1]
	}
	switch {
	case has("HDL1"):
		return "", errors.New("a token is on the command line")
	case has("inspect"):
		out := fmt.Sprintf("%s\nname=%s\ntime=%d\narch=amd64\nformat=deb\n", h.facts, h.Name, time.Now().Unix())
		if h.Version != "" {
			out += "identity=" + h.Name + "\n" + toJSON(h.status)
		}
		return out, nil
	case has("probe"):
		return h.probes, nil
	case has("heddle init"):
		h.Member, h.Cluster, h.Role, h.Addr = true, "c", manager, h.advertised
		record("init")
	case has("heddle token ls"):
		return toJSON(f.tokens), nil
	case has("heddle token revoke"):
		f.tokens = filter(f.tokens, func(t token) bool { return !has(quote(t.ID)) })
	case has("heddle status"):
		return toJSON(h.status), nil
	case has("heddle node ls"):
		return toJSON(f.nodes()), nil
	case has("heddle unlock-key"):
		return "", f.unlockErr
	case has("heddle token create") && has("--uses 1 ") && h.Role == manager:
		lifetime, err := time.ParseDuration(strings.Fields(script)[7])
		now := time.Now()
		f.tokens = append(f.tokens, token{fmt.Sprint("user", f.calls), now, now.Add(10 * time.Minute)}, token{fmt.Sprint("own", f.calls), now, now.Add(lifetime)})
		return "HDL1-" + strings.Fields(script)[3], err
	case has("install.sh"):
		h.Version, h.isDown = newVersion, h.failsAfterInstall
		record("install")
	case has("heddle backup"):
		record("backup")
	case has("heddle join") && h.failsToJoin:
		return "", errors.New("unreachable")
	case has("heddle join"):
		token, _ := io.ReadAll(stdin)
		h.Member, h.Cluster, h.Role = true, "c", strings.TrimPrefix(string(token), "HDL1-")
		f.tokens = f.tokens[:len(f.tokens)-1] // used up
		record(h.Role)
	case !has("heddle doctor"):
		return "", fmt.Errorf("unexpected script %q", script)
	}
	return "", nil
}

func (f *fakeFleet) nodes() (nodes []node) {
	for _, name := range slices.Sorted(maps.Keys(f.hosts)) {
		h := f.hosts[name]
		n := node{Name: name, Addr: h.Addr + ":5377", Role: cmp.Or(h.Role, h.admittedAs), Version: h.Version, Status: "ready", ManagerStatus: "Reachable"}
		n.Level = *cmp.Or(h.level, new(overlay.Level))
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
	atLevel := func(level int) func(*fakeHost) { return func(h *fakeHost) { h.level = &level } }
	neverSeen := func(h *fakeHost) { h.level, h.Version, h.isDown = new(0), "", true }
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
		"the longest name":   {targets: "a", hosts: fakeHosts{"a": {facts: "name=" + strings.Repeat("a", 63)}}, changes: "install a, init a"},
		"a changed port":     {targets: "a", hosts: fakeHosts{"a": {facts: "control-port=6377\n" + listener5377}}, changes: "install a, init a"},
		"no bash":            {targets: "a", hosts: fakeHosts{"a": {facts: "lacks=bash"}}, changes: "install a, init a"},
		"Swarm's VXLAN port": {targets: "a", hosts: fakeHosts{"a": {facts: "listener=udp UNCONN 0 0 0.0.0.0:4789 0.0.0.0:*"}}, changes: "install a, init a"},
		"one manager down":   {targets: "a e", hosts: fourMembers().and("b", with(member(manager), down)), changes: "install e, worker e"},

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
		"a long name":         {targets: "a b", hosts: fakeHosts{"b": {facts: "name=" + strings.Repeat("b", 64)}}, err: "b: invalid host name"},
		"an invalid name":     {targets: "a", hosts: fakeHosts{"a": {facts: "name=(none)"}}, err: `invalid host name "(none)"`},
		"a cloned disk":       {targets: "a b", hosts: fakeHosts{"a": {status: idle}, "b": {status: idle, facts: "identity=a"}}, err: "the same node identity"},
		"a missing module":    {targets: "a", hosts: fakeHosts{"a": {status: idle, facts: "unsupported=no vxlan"}}, err: "a: no vxlan"},
		"a port in use":       {targets: "a", hosts: fakeHosts{"a": {facts: listener5377}}, err: "5377/tcp is in use by nginx"},
		"no quorum":           {targets: "a e", hosts: fakeHosts{"a": member(manager), "b": with(member(manager), down)}, err: "only 1 of the cluster's 2 managers"},

		"an upgrade":             {targets: "a b c d e", upgrade: true, hosts: fourMembers(), changes: "backup a, install d, install b, install c, install a, install e, worker e"},
		"another worker is down": {targets: "a", upgrade: true, hosts: fourMembers().and("d", with(member(worker), down)), changes: "backup a, install a"},
		"a manager is down":      {targets: "a b", upgrade: true, hosts: fourMembers().and("c", with(member(manager), down)), err: "the manager c is not ready"},
		"an old worker":          {targets: "a b c d e", upgrade: true, hosts: fourMembers().and("d", with(member(worker), atLevel(12))), err: "d must support feature level"},
		"an old node elsewhere":  {targets: "a", upgrade: true, hosts: fourMembers().and("d", with(with(member(worker), down), atLevel(12))), err: overlay.UpgradeAdvice},
		"no level is reported":   {targets: "a", upgrade: true, hosts: fakeHosts{"a": with(member(manager), atLevel(0))}, err: "a must support feature level"},
		"the minimum level":      {targets: "a", upgrade: true, hosts: fakeHosts{"a": with(member(manager), atLevel(overlay.MinLevel))}, changes: "backup a, install a"},
		"an unknown worker":      {targets: "a", upgrade: true, hosts: fourMembers().and("d", with(member(worker), neverSeen)), changes: "backup a, install a"},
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
		"root@2001:db8::1": " -- root@2001:db8::1", "[192.0.2.1]:22": " -p 22 -- 192.0.2.1", "ada@example.com@n_1": " -- ada@example.com@n_1",
		"n1/run/heddle.sock": "", "ada:secret@n1": "", "-v": "", "root@-v": "", "n1,n2": "", "n1;n2": "", "n1:x": "", "n1\n": "",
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

func wantAll(t *testing.T, got string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing from:\n%s", want, got)
		}
	}
}

func TestEveryRefusalIsReportedAtOnce(t *testing.T) {
	f := newFleet(fakeHosts{
		"a": {facts: "has-ip=\naddress=10.0.0.1 eth0 nic\nobstacle=full"},
		"b": {isUnreadable: true},
		"c": {facts: "name=-c\ntime=1\n" + listener5377, probes: "10.0.0.1 route RTNETLINK answers: Network is unreachable"},
	})
	wantAll(t, fmt.Sprint(f.run("a b c", false)),
		"a: full", "b: connection lost", "c: invalid host name", "c: its clock", "c: port 5377/tcp", "from c: there is no route", "No host was changed")
}

func TestFailedRunNamesItsState(t *testing.T) {
	f := newFleet(fakeHosts{"c": {failsToJoin: true}})
	wantAll(t, fmt.Sprint(f.run("a b c", false)),
		"c: failed to join", "a: a manager", "b: a manager", "c: heddle v1.1.0 is installed, but the host is not a member", "two managers", "node demote b")

	f = newFleet(fakeHosts{"b": {failsToJoin: true}})
	if err := f.run("a b c", false); err == nil || strings.Contains(err.Error(), "two managers") {
		t.Errorf("with one manager: got %v", err)
	}
}

// While the run creates each of its tokens, a user creates one too.
func TestOnlyTheRunsTokensAreRevoked(t *testing.T) {
	run := func(ctrlCAt int) *fakeFleet {
		f := newFleet(fakeHosts{"c": {failsToJoin: true}})
		f.ctrlCAt = ctrlCAt
		if f.run("a b c", false) == nil {
			t.Error("the run did not fail")
		}
		if slices.ContainsFunc(f.tokens, func(t token) bool { return strings.HasPrefix(t.ID, "own") }) {
			t.Errorf("an interrupt at call %d left the tokens %v", ctrlCAt, f.tokens)
		}
		return f
	}

	whole := run(0)
	if len(whole.tokens) != 2 {
		t.Errorf("got the tokens %v, want the user's two", whole.tokens)
	}
	for call := 1; call <= whole.calls; call++ {
		run(call)
	}
}
