package manifest

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestOutageWarnings(t *testing.T) {
	rule := func(to, port string) string {
		return denyAll + "[[policy.allow]]\nfrom = ['outside']\nto = ['" + to + "']\nports = ['" + port + "']\n"
	}
	published := web + "publish = '80:80'\n"
	working := shop + rule("tag:web", "80")
	const internal = "[[network]]\nname = 'back'\ninternal = true\n[[service]]\nname = 'db'\nnetwork = 'back'\npublish = '81:81'\n"
	rows := []overlay.NetworkRow{{Name: "shop", Endpoints: []overlay.Endpoint{
		{Name: "web-1", NodeName: "n1", Service: "web", Tags: []string{"web"}, IPv4: netip.MustParsePrefix("10.0.0.2/24")},
	}}}

	for name, tc := range map[string]struct{ after, want string }{
		"a service without backends goes": {working + published, ""},
		"a service with backends goes":    {shop + denyAll, "removing service shop/web cuts its clients off from its backends: n1/web-1"},
		"the rule has another port":       {shop + rule("tag:web", "8080") + published, "service web: 80:80/tcp;"},
		"the rule has another tag":        {shop + rule("tag:www", "80") + published, "service web: 80:80/tcp;"},
		"the node may not assign the tag": {working + "[policy.tags]\nweb = 'zone=x'\n" + published, "service web: 80:80/tcp;"},
		"a new port has no rule":          {working + web + "publish = ['80:80', '443:443']\n", "service web: 443:443/tcp;"},
		"the policy goes":                 {shop + web + "publish = '443:443'\n", "allows all traffic"},
		"an internal network":             {working + published + internal, "service back/db are closed"},
	} {
		c := newCluster(t)
		c.apply(working+published+api, false)
		m, err := parseFiles("a.toml", tc.after)
		c.must(err)
		p, err := m.Plan(Cluster{Definitions: c.state.Definitions(), Rows: rows}, Options{Prune: true})
		c.must(err)

		got := strings.Join(p.Warnings, "\n")
		if len(p.Warnings) > 1 || !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: got the warnings %q, want %q", name, got, tc.want)
		}
	}
}
