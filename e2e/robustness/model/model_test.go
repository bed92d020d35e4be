package model

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

func mustParse(t *testing.T, text string) Plan {
	t.Helper()
	p, err := Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// Every plan is possible and survives its text form, and every event occurs in some plan.
func TestGenerate(t *testing.T) {
	unseen := Events()
	for seed := range uint64(300) {
		p := Generate(seed)
		if again := Generate(seed); !reflect.DeepEqual(p, again) {
			t.Fatalf("seed %d gives two plans:\n%s\n%s", seed, p, again)
		}
		if replayed := mustParse(t, p.String()).Possible(); !reflect.DeepEqual(p, replayed) {
			t.Fatalf("seed %d gives\n%s\nwhich replays as\n%s", seed, p, replayed)
		}
		for _, s := range p.Steps {
			unseen = slices.DeleteFunc(unseen, func(event string) bool { return event == s.Event })
		}
	}
	if len(unseen) > 0 {
		t.Errorf("no plan has the events %v", unseen)
	}
}

func TestParseErrors(t *testing.T) {
	for text, want := range map[string]string{
		"features magic":         `line 1: unknown feature "magic"`,
		"# comment\nexplode":     `line 2: unknown event "explode"`,
		"restart node=n1":        `unknown argument "node=n1"`,
		"\n\n  restart host n1 ": `line 3: unknown argument "n1"`,
	} {
		if _, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Parse(%q) = %v, want %s", text, err, want)
		}
	}
}

func TestShrink(t *testing.T) {
	p := mustParse(t, `features two-networks
		attach name=a host=n1 network=blue
		restart host=n2 value=kill
		attach name=b host=n2 network=blue
		ca-rotate
		connect name=b network=green
		check`)
	connects := func(p Plan) bool {
		return slices.ContainsFunc(p.Steps, func(s Step) bool { return s.Event == "connect" })
	}

	want := "features two-networks\nattach name=b host=n2 network=blue\nconnect name=b network=green\n"
	if got := Shrink(p, connects, func() bool { return true }).String(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestExpectations(t *testing.T) {
	const setUp = `features policy services ingress egress-ip one-manager
		service-create service=api network=blue value=all-ports
		attach name=client host=n1 network=blue tag=web
		attach name=near host=n1 network=blue tag=db service=api
		attach name=far host=n2 network=blue service=api
	`
	const deploy = "deploy name=new host=n4 network=blue service=api\n"
	const rebootWhileDrained = `docker-run name=new host=n4 network=blue service=api value=unless-stopped
		drain host=n4
		power-off host=n4
		repair
	`
	direct := Path{Route: Direct, From: "client", To: "far", Network: Blue, Port: TCP}
	virtual := Path{Route: VirtualIP, From: "client", To: "api", Network: Blue, Port: TCP}
	lookup := Path{Route: Lookup, From: "client", To: "far", Network: Blue}
	outbound := Path{Route: Outbound, From: "client", To: Outside, Port: TCP}
	stranger := Path{Route: Published, From: Stranger, To: "n3", HostPort: "8080", Port: TCP}

	for _, c := range []struct {
		steps           string
		path            Path
		promise         Promise
		allowed, source string
	}{
		{"", virtual, Always, "far near", ""},
		{"", stranger, Always, "far near", ""},
		{"service-allow service=api network=blue value=customer", stranger, NoPromise, "", ""},
		{"policy-apply network=blue value=enforce", direct, NoPromise, "", ""},
		{"policy-apply network=blue value=audit", direct, Always, "far", ""},
		{"policy-apply network=blue value=enforce,web>*:90/udp", direct, NoPromise, "", ""},
		{"policy-apply network=blue value=enforce,web>db", virtual, Always, "near", ""},
		{"policy-apply network=blue value=enforce,web>db,admin>*", virtual, NoPromise, "near", ""},
		{"policy-apply network=blue value=enforce,*>*", outbound, NoPromise, "", ""},
		{"policy-apply network=blue value=enforce,*!web>*", direct, NoPromise, "", ""},
		{"policy-apply network=blue value=enforce,web+db>*", direct, NoPromise, "", ""},
		{"policy-apply network=blue value=enforce,web+db>*\nretag name=client network=blue tag=db", direct, Always, "far", ""},
		{"policy-apply network=blue value=enforce,web>*\nretag name=client network=blue tag=web", direct, NoPromise, "", ""},
		{"policy-apply network=blue value=enforce,web>outside!lan", outbound, NoPromise, "", ""},
		{"policy-apply network=blue value=enforce,web>outside!elsewhere", outbound, Always, Outside, ""},
		{"drain host=n2", virtual, Always, "near", ""},
		{"drain host=n2", lookup, Always, "far", ""},
		{"drain host=n2\npower-off host=n2", virtual, Always, "near", ""},
		{deploy, virtual, Always, "far near", ""},
		{deploy + "health name=new value=passing", virtual, Always, "far near new", ""},
		{deploy + "health name=new value=passing\nstop-signal name=new", virtual, Always, "far near", ""},
		{deploy + "all-unhealthy service=api network=blue", virtual, Always, "new", ""},
		{deploy + "all-unhealthy service=api network=blue\ndrain host=n4", virtual, NoPromise, "", ""},
		{rebootWhileDrained, virtual, Always, "far near", ""},
		{rebootWhileDrained + "activate host=n4", virtual, Always, "far near new", ""},
		{"stop host=n2", lookup, Always, "far", ""},
		{"stop host=n1", lookup, NoPromise, "far", ""},
		{"stop host=n1", direct, Always, "far", ""},
		{"partition host=n2", direct, NoPromise, "far", ""},
		{"partition host=n2", virtual, Always, "far near", ""},
		{"power-off host=n2", stranger, Always, "far near", ""},
		{"loss host=n2", virtual, Always, "far near", ""},
		{"loss host=n3", stranger, NoPromise, "far near", ""},
		{"partition-pair host=n2 value=n1", virtual, Always, "far near", ""},
		{"block-vxlan host=n2 value=n1", direct, NoPromise, "far", ""},
		{"block-vxlan host=n2 value=n3", direct, Always, "far", ""},
		{"drain host=n1\npower-off host=n2", virtual, NoPromise, "far", ""},
		{"stop host=n2\npolicy-apply network=blue value=enforce", direct, NoPromise, "far", ""}, // n2 has not heard
		{"stop host=n2\nservice-allow service=api network=blue value=customer", stranger, NoPromise, "", ""},
		{"stop host=n3\nservice-allow service=api network=blue value=customer", stranger, NoPromise, "far near", ""},
		{"loss host=n2\nservice-unpublish service=api network=blue", stranger, NoPromise, "", ""},
		{"partition host=n2\nservice-rm service=api network=blue", stranger, NoPromise, "", ""},
		{"stop host=n2\npolicy-apply network=blue value=enforce", stranger, NoPromise, "far", ""},
		{"stop host=n2\nlose-records host=n1", direct, Always, "far", ""},
		{"stop host=n2\nlose-records host=n1", lookup, NoPromise, "far", ""},
		{"blackout host=n1", virtual, Always, "far near", ""},
		{deploy + "stop host=n3", virtual, Always, "far near", ""},
		{"egress-create network=blue tag=web value=n3", outbound, Always, Outside, "n3"},
		{"egress-create network=blue tag=db value=n3", outbound, Always, Outside, ""},
		{"egress-create network=blue value=n3\npower-off host=n3", outbound, NoPromise, Outside, "n3"},
	} {
		p := mustParse(t, setUp+c.steps)
		cluster := New(p.Features)
		for _, s := range p.Steps {
			if !cluster.Allows(s) {
				t.Fatalf("%q is not allowed", s)
			}
			_, cluster = cluster.Apply(s)
		}

		got, ok := cluster.Expectations()[c.path]
		if !ok || got.Promise != c.promise || strings.Join(got.Allowed, " ") != c.allowed || got.Source != c.source {
			t.Errorf("after %q, %s: got %+v, want promise %d to %q from %q", c.steps, c.path, got, c.promise, c.allowed, c.source)
		}
	}
}

// A service must work in the middle of a change only if all backends that may be chosen do.
func TestMeetKeepsPromise(t *testing.T) {
	serving := func(name string) receiver { return receiver{name: name, mayReceive: true, mustReceive: true} }
	out := serving("b")
	out.isOut = true
	one, two, drained := expect(serving("a")), expect(serving("a"), serving("b")), expect(serving("a"), out)
	failedOver := expect(serving("a"), receiver{name: "b", mayReceive: true, isAvoided: true})

	for name, c := range map[string]struct {
		got  Expectation
		want Promise
	}{
		"a backend becomes unreachable": {two.Meet(failedOver), NoPromise},
		"a backend stays unreachable":   {failedOver.Meet(failedOver), Always},
		"a backend is drained":          {two.Meet(drained), Always},
		"a drained backend is removed":  {drained.Meet(one), Always},
		"an active backend is removed":  {two.Meet(one), NoPromise},
		"the last backend is activated": {expect(out).Meet(expect(serving("b"))), NoPromise},
	} {
		if c.got.Promise != c.want {
			t.Errorf("%s: got %+v, want promise %d", name, c.got, c.want)
		}
	}
}
