package review

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/stack"
)

func TestStackFindings(t *testing.T) {
	const (
		web = `web: {` + onBridge + `, ports: [{published: "80", target: 80}]}`
		db  = `db: {` + onBridge + `}`
	)
	http := []overlay.Publish{{Proto: "tcp", Port: 80}}
	existing := func(spec overlay.NetworkSpec) func(*Facts) {
		spec.Name, spec.Driver, spec.IPv4 = "p_default", overlay.DriverOverlay, true
		return func(f *Facts) { f.Networks = append(f.Networks, overlay.Network{NetworkSpec: spec}) }
	}
	onHost := func(edit func(*Host)) func(*Facts) {
		return func(f *Facts) {
			h := f.Hosts["n2"]
			edit(&h)
			f.Hosts["n2"], f.Services["web"].NewPorts = h, map[string][]overlay.Publish{"n2": http}
		}
	}
	taken := onHost(func(h *Host) { h.PortUsers = []PortUser{{http[0], "a process"}} })
	runsIn := func(networks ...string) func(*Facts) {
		return func(f *Facts) { f.Services["web"].Containers = []Container{{Host: "n1", Networks: networks}} }
	}

	for name, c := range map[string]struct {
		edits []func(*Facts)
		want  []string
		lines string
	}{
		"new":      {},
		"deployed": {edits: []func(*Facts){existing(overlay.NetworkSpec{Encrypted: true}), runsIn("p_default")}},
		"a bridge has the name": {
			edits: []func(*Facts){onHost(func(h *Host) { h.Networks = map[string]string{"p_default": "bridge", "p_default_2": "bridge"} })},
			want:  []string{"refusal network default: cannot create p_default, because Docker on n2"}, lines: "name: p_default_3",
		},
		"a node-local network has the name": {
			edits: []func(*Facts){onHost(func(h *Host) { h.Networks = map[string]string{"p_default": "heddle"} })},
			want:  []string{"refusal network default: cannot create"},
		},
		"another setting": {edits: []func(*Facts){existing(overlay.NetworkSpec{Internal: true})}, want: []string{"refusal network default: cannot change the setting internal"}},
		"unencrypted":     {edits: []func(*Facts){existing(overlay.NetworkSpec{})}, want: []string{"note network default: p_default exists, and stays unencrypted"}},
		"a move":          {edits: []func(*Facts){runsIn("old")}, want: []string{"risk network default: its containers move from old to p_default"}},
		"a move from a policy": {
			edits: []func(*Facts){runsIn("old"), func(f *Facts) {
				f.Networks = []overlay.Network{{NetworkSpec: overlay.NetworkSpec{Name: "old"}, Policy: &overlay.NetworkPolicy{}}}
			}},
			want: []string{"risk network default: its containers move", "risk network default: old has a policy"},
		},
		"ports that leave a policy": {
			edits: []func(*Facts){func(f *Facts) {
				f.Networks = []overlay.Network{{NetworkSpec: overlay.NetworkSpec{Name: "old"}, Policy: &overlay.NetworkPolicy{}}}
				f.Services["web"].PortChanges.FormerNetwork = "old"
			}},
			want: []string{"risk web: its ports follow its default route from old to p_default"},
		},
		"a taken port": {edits: []func(*Facts){taken}, want: []string{"refusal n2: web: cannot publish port 80/tcp, which a process has"}},
		"its own port": {
			edits: []func(*Facts){taken, func(f *Facts) { f.Services["web"].HeldPorts = map[string][]overlay.Publish{"n2": http} }},
			want:  []string{"risk web: its ports move from its containers to heddle, so they close for up to 11 s on n2"},
		},
		"IPv6":            {edits: []func(*Facts){onHost(func(h *Host) { h.HasIPv6 = true })}, want: []string{"note web: IPv6 clients cannot reach its ports, unlike on a bridge; add `edge: {enable_ipv6: true}` to the networks, and merge `networks: {default: {}, edge: {}}`"}},
		"misplaced hosts": {edits: []func(*Facts){func(f *Facts) { f.Project.Misplaced = []string{"x-hedle has no effect"} }}, want: []string{"risk x-heddle: x-hedle"}},
	} {
		facts := example{services: web + ", " + db}.facts(t)
		facts.Stack, _ = stack.Derive(facts.Project, nil)
		clear(facts.Bridges)
		for _, edit := range c.edits {
			edit(&facts)
		}

		findings, fixes := Run(facts)
		var got []string
		for _, f := range findings {
			if f.Severity != Fact {
				got = append(got, []string{"note", "risk", "refusal"}[f.Severity]+" "+f.Subject+": "+f.Text)
			}
		}
		if lines := strings.Join(compose.Lines(fixes), " "); !slices.EqualFunc(got, c.want, strings.HasPrefix) || !strings.Contains(lines, c.lines) {
			t.Errorf("%s: got %q and %q, want %q and %q", name, got, lines, c.want, c.lines)
		}
	}
}

func TestFailures(t *testing.T) {
	facts := example{
		services: `proxy: {ports: [{published: "443"}]}, db: {scale: 1` + withData + `}, job: {}, web: {depends_on: {job: {condition: service_completed_successfully}}}`,
		lists:    hosts{"proxy": "n1", "job": "n2"},
	}.facts(t)
	want := []string{"if n1 fails, these stop: db, proxy; for a proxy on several hosts, see docs/guide/ingress.md", "if one of n2, n3 fails, no service stops"}
	facts.Stack, _ = stack.Derive(facts.Project, nil)
	findings, _ := Run(facts)
	var got []string
	for _, f := range findings {
		if f.Severity == Fact {
			got = append(got, f.Text)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCheckListeners(t *testing.T) {
	networks := []Attachment{{"bridge", netip.MustParseAddr("172.18.0.2"), false}, {"shop", netip.MustParseAddr("10.64.0.2"), true}}
	for listeners, isNamed := range map[string]bool{
		"172.18.0.2:80": true, "172.18.0.2:80 0.0.0.0:81": true,
		"10.64.0.2:80": false, "[::]:80 127.0.0.11:5353": false, "172.18.0.2:80 10.64.0.2:80": false,
	} {
		var all []netip.AddrPort
		for text := range strings.FieldsSeq(listeners) {
			all = append(all, netip.MustParseAddrPort(text))
		}
		if got := CheckListeners(networks, all); (got != "") != isNamed {
			t.Errorf("%s: got %q", listeners, got)
		}
	}
}
