package docker

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// newContainer sets up a container with one IPv4-only and one dual-stack endpoint.
func newContainer(t *testing.T) (n *fakeNode, publish func(endpoint int, options string)) {
	t.Helper()
	n = newNode()
	d := newDriver(t, n)
	for i, r := range []overlay.AttachRequest{{IP: netip.MustParseAddr("10.1.0.2")}, {IP: netip.MustParseAddr("10.2.0.2"), IP6: netip.MustParseAddr("fd00::2")}} {
		r.Name, r.Sandbox, r.Labels = fmt.Sprint("docker-", i), "/run/docker/netns/c1", map[string]string{LabelEndpoint: fmt.Sprint("ep", i)}
		if _, err := n.Attach(t.Context(), r); err != nil {
			t.Fatal(err)
		}
	}
	return n, func(endpoint int, options string) {
		t.Helper()
		body := fmt.Sprintf(`{"EndpointID":"ep%d","Options":{%s"com.docker.network.portmap":[{"Proto":6,"Port":80,"HostPort":8080,"HostPortEnd":8080}]}}`, endpoint, options)
		if code, reply := post(t, d, "NetworkDriver.ProgramExternalConnectivity", body); code != 200 {
			t.Fatal(reply)
		}
	}
}

// Since Docker 28, a container's IPv4 and IPv6 default routes may use different networks. The
// engine sends all ports for both, in any order.
func TestPortsWithSplitGateways(t *testing.T) {
	const split = `"com.docker.network.driver.private.no_proxy_6to4":true,`
	type call struct {
		endpoint int
		options  string
	}
	for want, calls := range map[string][]call{
		"8080:80/tcp [::]:8080:80/tcp":         {{0, ""}, {1, ""}},
		"0.0.0.0:8080:80/tcp [::]:8080:80/tcp": {{1, ""}, {1, ""}, {0, split}},
	} {
		n, publish := newContainer(t)
		for _, c := range calls {
			publish(c.endpoint, c.options)
		}
		var got []string
		for _, e := range n.attached {
			for _, p := range e.Publish {
				got = append(got, p.String())
			}
		}
		slices.Sort(got)
		if strings.Join(got, " ") != want {
			t.Errorf("after %v: %s, want %s", calls, got, want)
		}
	}
}

// The engine lists each port of a range separately.
func TestPortRangesAreMerged(t *testing.T) {
	var all []portMap
	for i := range uint16(10000) {
		all = append(all, portMap{Proto: 17, Port: 39999 - i, HostPort: 39999 - i, HostPortEnd: 39999 - i})
	}
	all = append(all, portMap{Proto: 132, Port: 3868, HostPort: 3868})
	got, err := parsePortMap(all)
	if err != nil || fmt.Sprint(got) != "[3868:3868/sctp 30000-39999:30000-39999/udp]" {
		t.Errorf("published = %v, %v; want one SCTP port and one UDP range", got, err)
	}
}

// Docker 28 sets no_proxy_6to4 for the IPv6-only endpoint too. Docker 29 does not.
func TestPortsWithSingleFamilyNetworks(t *testing.T) {
	const split = `"com.docker.network.driver.private.no_proxy_6to4":true,`
	for name, calls := range map[string][][2]string{
		"Docker 28, IPv4 first": {{"four", ""}, {"four", split}, {"six", split}},
		"Docker 28, IPv6 first": {{"six", ""}, {"four", split}},
		"Docker 29":             {{"four", ""}, {"four", split}, {"six", ""}},
	} {
		n := newNode()
		d := newDriver(t, n)
		for id, r := range map[string]overlay.AttachRequest{"four": {IP: netip.MustParseAddr("10.1.0.2")}, "six": {IP6: netip.MustParseAddr("fd00::2")}} {
			r.Name, r.Sandbox, r.Labels = "docker-"+id, "/run/docker/netns/c1", map[string]string{LabelEndpoint: id}
			if _, err := n.Attach(t.Context(), r); err != nil {
				t.Fatal(err)
			}
		}
		for _, c := range calls {
			body := fmt.Sprintf(`{"EndpointID":%q,"Options":{%s"com.docker.network.portmap":[{"Proto":6,"Port":80,"HostPort":8080}]}}`, c[0], c[1])
			if code, reply := post(t, d, "NetworkDriver.ProgramExternalConnectivity", body); code != 200 {
				t.Fatal(reply)
			}
		}
		if len(n.held) != 2 || !n.held[netip.MustParseAddrPort("0.0.0.0:8080")] || !n.held[netip.MustParseAddrPort("[::]:8080")] {
			t.Errorf("%s: held ports are %v", name, n.held)
		}
		for _, e := range n.attached {
			want := map[string]string{"docker-four": "[0.0.0.0:8080:80/tcp]", "docker-six": "[[::]:8080:80/tcp]"}[e.Name]
			if got := fmt.Sprint(e.Publish); got != want {
				t.Errorf("%s: %s publishes %s, want %s", name, e.Name, got, want)
			}
		}
	}
}

// Endpoints that Docker did not create have no Docker ID, which must not match a missing one.
func TestMissingEndpointIDMatchesNoEndpoint(t *testing.T) {
	const body = `{"Options":{"com.docker.network.portmap":[{"Proto":6,"Port":80,"HostPort":8080}]}}`
	for _, method := range []string{"ProgramExternalConnectivity", "RevokeExternalConnectivity"} {
		n := newNode()
		ports := []overlay.Publish{{Port: 443, Target: 443, Proto: "tcp"}}
		n.attached["e1"] = overlay.Endpoint{ID: "e1", Name: "web", Publish: ports}

		post(t, newDriver(t, n), "NetworkDriver."+method, body)
		if got := n.attached["e1"].Publish; fmt.Sprint(got) != fmt.Sprint(ports) {
			t.Errorf("%s changed another workload's ports to %v", method, got)
		}
	}
}

func TestPortsGetTheNetworksBinding(t *testing.T) {
	const ports = `"com.docker.network.portmap":[{"Proto":6,"Port":80,"HostPort":8080},{"Proto":6,"Port":90,"HostPort":90,"HostIP":"0.0.0.0"}]`
	for _, options := range []string{ports, ports + `,"com.docker.network.driver.private.no_proxy_6to4":true`} {
		n := newNode()
		n.networks["private"] = overlay.Network{NetworkSpec: overlay.NetworkSpec{Options: map[string]string{"binding": "127.0.0.1"}}}
		n.attached["e1"] = overlay.Endpoint{
			ID: "e1", NetworkID: "private", IPv4: netip.MustParsePrefix("10.1.0.2/24"), Labels: map[string]string{LabelEndpoint: "ep"},
		}

		post(t, newDriver(t, n), "NetworkDriver.ProgramExternalConnectivity", `{"EndpointID":"ep","Options":{`+options+`}}`)
		if got, want := fmt.Sprint(n.attached["e1"].Publish), "[127.0.0.1:8080:80/tcp 0.0.0.0:90:90/tcp]"; got != want {
			t.Errorf("%s: published %s, want %s", options, got, want)
		}
	}
}
