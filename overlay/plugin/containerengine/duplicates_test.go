package containerengine

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func (h *fakeNode) NetworkOf(string) (overlay.NetworkID, bool) { return "", false }

func (h *fakeNode) IsFormerNetwork(id string) bool { return id == "former" }

func (h *fakeNode) Adopt(context.Context, string, overlay.NetworkID) error {
	return overlay.Errorf(overlay.Unsupported, "the fake has no driver")
}

func (h *fakeNode) SupersedeNetwork(ctx context.Context, old, _ overlay.NetworkID) error {
	return h.RemoveIfUnused(ctx, old)
}

func TestCanAdopt(t *testing.T) {
	for name, tc := range map[string]struct {
		ipam, subnet           string
		otherUser, createdHere bool
		want                   bool
	}{
		"heddle's IPAM, another subnet":    {Driver, "10.2.0.0/24", true, false, true},
		"Docker's IPAM":                    {"default", "10.1.0.0/24", false, false, true},
		"Docker's IPAM, another subnet":    {"default", "10.2.0.0/24", false, true, false},
		"Docker's IPAM, created elsewhere": {"default", "10.1.0.0/24", true, false, false},
		"Docker's IPAM, created here":      {"default", "10.1.0.0/24", true, true, true},
	} {
		c := Conflict{New: ipv4Network(blue, "new", tc.subnet), Existing: ipv4Network(green, "app", "10.1.0.0/24")}
		c.Engine.IPAM.Driver = tc.ipam
		if tc.otherUser {
			c.Existing.Labels = map[string]string{docker.UsageLabel("other"): "n2"}
		}
		if got := canAdopt(c, "self", tc.createdHere); got != tc.want {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}

// What a user has changed with heddle is no reason to refuse Docker's definition, and stays.
func TestDuplicateKeepsAddedSettings(t *testing.T) {
	requested := viaDocker(ipv4Network(blue, "new", "10.1.0.0/24"))
	existing := viaDocker(ipv4Network(green, "app", "10.1.0.0/24"))
	existing.IPv6, existing.Options = true, map[string]string{overlay.OptionMulticast: "true"}
	existing.Subnets = append(existing.Subnets, overlay.Subnet{Prefix: netip.MustParsePrefix("fd00::/64")})
	existing.Labels["team"] = "a"
	if got := strings.Join(differences(requested, Network{}, existing), ", "); !strings.Contains(got, "IPv6") || !strings.Contains(got, "multicast") {
		t.Errorf("settings that came from Docker: got the differences %q, want IPv6 and multicast", got)
	}

	existing.Labels[docker.LabelChanged] = "labels multicast subnets"
	if got := differences(requested, Network{}, existing); len(got) > 0 {
		t.Errorf("settings that came from heddle: got the differences %q", got)
	}
	if u, _ := relabel(existing, Network{Labels: map[string]string{"tier": "back"}}); len(u.DropLabels) > 0 || u.Labels["tier"] != "back" {
		t.Errorf("got %+v, want only the new label", u)
	}
}
