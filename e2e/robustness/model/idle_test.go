package model

import "testing"

const idleSetUp = `features policy services ingress two-networks tap one-manager
	service-create service=api network=blue value=all-ports
	attach name=client host=n2 network=blue
	attach name=server host=n3 network=blue service=api
	connect name=server network=green
	attach-tap name=vm host=n2 network=blue
	attach-tap name=vm-server host=n4 network=blue service=api
	attach name=a host=n1 network=blue
	attach name=b host=n1 network=blue`

func TestFatesOfIdleConnections(t *testing.T) {
	direct := Path{Route: Direct, From: "client", To: "server", Network: Blue, Port: TCP}
	virtual := Path{Route: VirtualIP, From: "client", To: "api", Network: Blue, Port: TCP}
	fromVM := Path{Route: Direct, From: "vm", To: "server", Network: Blue, Port: TCP}
	published := Path{Route: Published, From: Stranger, To: "n4", HostPort: "8080", Port: TCP}
	onServersHost := Path{Route: Published, From: Stranger, To: "n3", HostPort: "8080", Port: TCP}
	survives, ends, open := [2]Fate{MustSurvive, MustSurvive}, [2]Fate{MustEnd, MustEnd}, [2]Fate{}
	clientEnds, serverEnds := [2]Fate{MustEnd, MayEnd}, [2]Fate{MayEnd, MustEnd}

	for _, c := range []struct {
		steps string
		path  Path
		want  [2]Fate
	}{
		{"power-off host=n3", direct, open},
		{"power-off host=n3\nrepair", direct, clientEnds},
		{"power-off host=n2\nrepair", virtual, serverEnds},
		{"power-off host=n3\nrepair", published, clientEnds},
		{"power-off host=n3\nrepair", onServersHost, open},
		{"power-off host=n3\nrepair", fromVM, open},
		{"power-off host=n3\nlose-records host=n2\nrepair", direct, open},
		{"partition host=n3", direct, survives},
		{"partition host=n3\nnode-rm host=n3", direct, clientEnds},
		{"close-after service=api\npartition host=n3", direct, open},
		{"close-after service=api\nstop host=n3", direct, survives},
		{"stop host=n2\nremove name=server", direct, open},
		{"stop host=n2\nremove name=server\nrepair", direct, clientEnds},
		{"disconnect name=server network=blue", direct, survives},
		{"disconnect name=server network=blue", virtual, ends},
		{"disconnect name=server network=blue", published, ends},
		{"disconnect name=server network=green", published, open},
		{"disconnect name=server network=blue\nremove name=server", direct, clientEnds},
		{"disconnect name=server network=blue\nremove name=client", direct, open},
		{"service-rm service=api network=blue", direct, survives},
		{"service-rm service=api network=blue", virtual, ends},
		{"service-unpublish service=api network=blue", virtual, survives},
		{"service-unpublish service=api network=blue", published, ends},
		{"service-allow service=api network=blue value=customer", published, survives},
		{"policy-apply network=blue value=enforce", direct, survives},
		{"policy-apply network=blue value=enforce\nremove name=server", direct, open},
	} {
		if got := fatesAfter(t, c.steps, c.path, "server"); got != c.want {
			t.Errorf("after %q, %s: got the fates %v, want %v", c.steps, c.path, got, c.want)
		}
	}

	const removal = "service-rm service=api network=blue"
	const removalWithoutClient = "power-off host=n2\n" + removal + "\nrepair"
	for _, c := range []struct {
		steps, server string
		want          [2]Fate
	}{
		{removal, "vm-server", ends},
		{"stop host=n2\n" + removal + "\nrepair", "vm-server", ends},
		{removalWithoutClient, "vm-server", open},
		{removalWithoutClient, "server", serverEnds},
	} {
		if got := fatesAfter(t, c.steps, virtual, c.server); got != c.want {
			t.Errorf("after %q, to %s: got the fates %v, want %v", c.steps, c.server, got, c.want)
		}
	}
}

func fatesAfter(t *testing.T, steps string, path Path, server string) (fates [2]Fate) {
	t.Helper()
	p := mustParse(t, idleSetUp)
	cluster := New(p.Features)
	for _, s := range p.Steps {
		_, cluster = cluster.Apply(s)
	}

	k := cluster.Connect(path, server)
	for _, s := range mustParse(t, steps).Steps {
		if !cluster.Allows(s) {
			t.Fatalf("%q is not allowed", s)
		}
		during, after := cluster.Apply(s)
		k, cluster = k.Follow(s, cluster, during, after), after
	}

	if !k.Abandoned {
		fates, _ = cluster.Fates(k)
	}
	return fates
}
