package calls

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A request that an older manager would ignore or reject is not sent until the managers support it.
func TestRequestsRequireFeatureLevel(t *testing.T) {
	allowed := overlay.Allowance{Sources: []netip.Prefix{netip.MustParsePrefix("192.168.50.0/24")}}
	spread := []overlay.Publish{{Port: 8000, Target: 80, Count: 300, Proto: "tcp"}}
	none := http.ErrServerClosed // no request is sent
	for name, tt := range map[string]struct {
		level int
		ask   func(context.Context, Client) error
	}{
		"a network": {0, func(ctx context.Context, c Client) error {
			_, err := c.CreateNetwork(ctx, overlay.NetworkSpec{Name: "blue"})
			return err
		}},
		"an encrypted network": {3, func(ctx context.Context, c Client) error {
			_, err := c.CreateNetwork(ctx, overlay.NetworkSpec{Encrypted: true})
			return err
		}},
		"an encrypted shared network": {5, func(ctx context.Context, c Client) error {
			_, err := c.CreateNetwork(ctx, overlay.NetworkSpec{Encrypted: true, Shared: true})
			return err
		}},
		"a network with allowances": {6, func(ctx context.Context, c Client) error {
			_, err := c.CreateNetwork(ctx, overlay.NetworkSpec{Shared: true, Allow: allowed})
			return err
		}},
		"labels of a network": {2, func(ctx context.Context, c Client) error {
			_, err := c.UpdateNetwork(ctx, "blue", overlay.NetworkUpdate{DropLabels: []string{"a"}})
			return err
		}},
		"a rename": {5, func(ctx context.Context, c Client) error {
			_, err := c.UpdateNetwork(ctx, "blue", overlay.NetworkUpdate{Name: "red"})
			return err
		}},
		"fewer allowances": {6, func(ctx context.Context, c Client) error {
			_, err := c.UpdateNetwork(ctx, "blue", overlay.NetworkUpdate{Disallow: allowed})
			return err
		}},
		"a pool": {2, func(ctx context.Context, c Client) error {
			_, err := c.UpdateCluster(ctx, overlay.ClusterUpdate{AddPools: allowed.Sources})
			return err
		}},
		"ports for workers": {6, func(ctx context.Context, c Client) error {
			_, err := c.UpdateCluster(ctx, overlay.ClusterUpdate{Publishable: overlay.PortList{}})
			return err
		}},
		"a rotation interval": {7, func(ctx context.Context, c Client) error {
			_, err := c.UpdateCluster(ctx, overlay.ClusterUpdate{RotateKeys: overlay.Never})
			return err
		}},
		"a new CA": {7, func(ctx context.Context, c Client) error {
			_, err := c.ReplaceKeys(ctx, overlay.KeyChange{CA: true})
			return err
		}},
		"a service of many ports": {overlay.PortsLevel, func(ctx context.Context, c Client) error {
			_, err := c.UpdateService(ctx, "web", overlay.ServiceUpdate{Publish: spread})
			return err
		}},
	} {
		asked := 0
		c := Client{
			Ready: func(level int, what string) error {
				if asked = level; level > 0 && what == "" {
					t.Errorf("%s: the operation has no name", name)
				}
				return none
			},
			Send: func(context.Context, string, string, []byte) (*http.Response, error) {
				t.Errorf("%s: the request was sent", name)
				return nil, none
			},
		}
		if err := tt.ask(t.Context(), c); !errors.Is(err, none) || asked != tt.level {
			t.Errorf("%s requires level %d, want %d (%v)", name, asked, tt.level, err)
		}
	}
}

// A view survives encoding in a query, and preserves the other parameters.
func TestViewRoundTrip(t *testing.T) {
	all := View{Stale: true, Own: true, Local: true}
	for _, v := range []View{{}, {Stale: true}, {Own: true}, {Local: true}, all} {
		q := v.in(url.Values{"force": {"1"}})
		if to := (To{Query: q}); viewIn(to) != v || !to.Flag("force") {
			t.Errorf("%+v was decoded as %+v from %s", v, viewIn(to), q.Encode())
		}
	}
}
