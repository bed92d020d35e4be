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
	portRange := []overlay.Publish{{Port: 8000, Target: 80, Count: 300, Proto: "tcp"}}
	errNotReady := http.ErrServerClosed // no request is sent
	for name, tt := range map[string]struct {
		level int
		call  func(context.Context, Client) error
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
			_, err := c.UpdateService(ctx, "web", overlay.ServiceUpdate{Publish: portRange})
			return err
		}},
	} {
		gotLevel := 0
		c := Client{
			Ready: func(level int, what string) error {
				if gotLevel = level; level > 0 && what == "" {
					t.Errorf("%s: the operation has no name", name)
				}
				return errNotReady
			},
			Send: func(context.Context, string, string, []byte) (*http.Response, error) {
				t.Errorf("%s: the request was sent", name)
				return nil, errNotReady
			},
		}
		if err := tt.call(t.Context(), c); !errors.Is(err, errNotReady) || gotLevel != tt.level {
			t.Errorf("%s requires level %d, want %d (%v)", name, gotLevel, tt.level, err)
		}
	}
}

// A view survives encoding in a query, and preserves the other parameters.
func TestViewRoundTrip(t *testing.T) {
	all := View{Stale: true, Own: true, Local: true}
	for _, v := range []View{{}, {Stale: true}, {Own: true}, {Local: true}, all} {
		q := v.addTo(url.Values{"force": {"1"}})
		if to := (To{Query: q}); parseView(to) != v || !to.Flag("force") {
			t.Errorf("%+v was decoded as %+v from %s", v, parseView(to), q.Encode())
		}
	}
}
