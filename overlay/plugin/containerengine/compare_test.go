package containerengine

import (
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func TestDifferences(t *testing.T) {
	moved := ipv4Network(blue, "", "10.2.0.0/24").Subnets
	for _, tc := range []struct {
		want   string
		change func(*overlay.Network, *Network)
	}{
		{"", func(_ *overlay.Network, e *Network) { e.Labels = map[string]string{"tier": "back"} }},
		{`driver: "bridge" instead of "overlay"`, func(n *overlay.Network, _ *Network) { n.Driver = "bridge" }},
		{"internal: true instead of false", func(n *overlay.Network, _ *Network) { n.Internal = true }},
		{"encrypted: true instead of false", func(n *overlay.Network, _ *Network) { n.Encrypted = true }},
		{"IPv6: true instead of false", func(n *overlay.Network, _ *Network) { n.IPv6 = true }},
		{`mtu: "1300" instead of ""`, func(n *overlay.Network, _ *Network) { n.Options = map[string]string{"mtu": "1300"} }},
		{`interface prefix: "net" instead of ""`, func(n *overlay.Network, _ *Network) { n.Labels[docker.LabelInterfacePrefix] = "net" }},
		{"subnet: 10.2.0.0/24", func(n *overlay.Network, _ *Network) { n.Subnets = moved }},
		{"", func(n *overlay.Network, _ *Network) {
			n.Subnets, n.Labels[docker.LabelAutoSubnets] = moved, "10.2.0.0/24"
		}},
		{"", func(n *overlay.Network, e *Network) {
			n.Subnets, e.Labels = moved, map[string]string{composelabel.ConfigHash: "h1"}
		}},
		{"gateway: 10.1.0.9", func(n *overlay.Network, _ *Network) { n.Subnets[0].Gateway = netip.MustParseAddr("10.1.0.9") }},
		{"IP range of 10.1.0.0/24", func(n *overlay.Network, _ *Network) { n.Subnets[0].Range = netip.MustParsePrefix("10.1.0.64/26") }},
		{"auxiliary addresses of 10.1.0.0/24", func(n *overlay.Network, _ *Network) {
			n.Subnets[0].Aux = map[string]netip.Addr{"printer": netip.MustParseAddr("10.1.0.9")}
		}},
	} {
		existing, wanted, e := ipv4Network(green, "app", "10.1.0.0/24"), viaDocker(ipv4Network(blue, "", "10.1.0.0/24")), Network{}
		existing.Labels = map[string]string{composelabel.ConfigHash: "h1"}
		tc.change(&wanted, &e)
		if got := strings.Join(differences(wanted, e, existing), ", "); got != tc.want {
			t.Errorf("got %q, want %q", got, tc.want)
		}
	}
}

func TestUsageUpdates(t *testing.T) {
	const add, drop = "map[docker.used-by.self:n1] []", "map[] [docker.used-by.self]"
	stopped := []Container{{Networks: []NetworkAttachment{{NetworkID: "1"}}}}
	for _, tc := range []struct {
		name       string
		users      string
		engine     Network
		containers []Container
		want       string
	}{
		{"idle", "", mirrorOf("1", "app", blue), nil, "map[] []"},
		{"created here", "", Network{ID: dockerID, Name: "app", Driver: Driver}, nil, add},
		{"a stopped container", "a", mirrorOf("1", "app", blue), stopped, add},
		{"already recorded", "self", mirrorOf("1", "app", blue), stopped, "map[] []"},
		{"no longer needed", "self a", mirrorOf("1", "app", blue), nil, drop},
		{"enough other users", "a b c d e f g h", mirrorOf("1", "app", blue), stopped, "map[] []"},
	} {
		n := viaDocker(ipv4Network(blue, "app", "10.1.0.0/24"))
		for user := range strings.FieldsSeq(tc.users) {
			n.Labels[docker.UsageLabel(overlay.NodeID(user))] = user
		}
		u := usageUpdates(map[overlay.NetworkID]overlay.Network{blue: n}, []Network{tc.engine}, tc.containers, "self", "n1")[blue]
		if got := fmt.Sprint(u.Labels, u.DropLabels); got != tc.want {
			t.Errorf("%s: got %s, want %s", tc.name, got, tc.want)
		}
	}
}

// A changed network admits no container until the old one is unused, and then takes over its name.
func TestAdmit(t *testing.T) {
	changed, old := viaDocker(ipv4Network(blue, ProvisionalName(dockerID), "10.1.0.0/24")), ipv4Network(green, "app", "10.1.0.0/24")
	changed.Internal, old.Labels = true, map[string]string{docker.UsageLabel("other"): "n2"}
	h := &fakeNode{cluster: map[overlay.NetworkID]overlay.Network{blue: changed, green: old}}
	d := &fakeEngine{networks: map[string]map[string]any{dockerID: {"Id": dockerID, "Name": "app", "Driver": Driver}}}
	socket := filepath.Join(t.TempDir(), "docker.sock")
	defer d.serve(t, socket)()
	f := NewFollower(socket, h, h, slog.New(slog.DiscardHandler))
	defer f.Close()
	if err := f.Admit(t.Context(), blue); err == nil || !strings.Contains(err.Error(), "internal: true instead of false") {
		t.Errorf("Admit while the old network is in use = %v", err)
	}
	clear(old.Labels)
	if err := f.Admit(t.Context(), blue); err != nil || len(h.cluster) != 1 || h.cluster[blue].Name != "app" {
		t.Errorf("Admit after its last user has gone = %v; networks: %v", err, h.cluster)
	}
}
