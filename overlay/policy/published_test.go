package policy

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestClosedPortsWarning(t *testing.T) {
	allow := func(from, to, port string) string {
		return fmt.Sprintf("[[allow]]\nfrom = [%q]\nto = [%q]\nports = [%q]\n", from, to, port)
	}
	web := []Party{{Kind: Workload, Tags: []string{"www"}}, {Kind: Workload, Tags: []string{"web"}}}
	single := overlay.ServiceSpec{Publish: []overlay.Publish{{Proto: "tcp", Port: 8080, Target: 80}}}
	ranged := overlay.ServiceSpec{Publish: []overlay.Publish{{Proto: "tcp", Port: 8080, Target: 80, Count: 3}}}
	remapped := single
	remapped.Ports = []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: 3000}}

	for name, c := range map[string]struct {
		policy   string
		service  overlay.ServiceSpec
		backends []Party
		want     string
	}{
		"one backend is allowed": {allow("outside", "tag:web", "80"), single, web, ""},
		"some clients":           {allow("192.0.2.0/24", "*", "80"), single, web, ""},
		"only the nodes":         {allow("host", "*", "tcp"), single, web, ""},
		"audit mode":             {`mode = "audit"`, single, web, ""},
		"no backends yet":        {allow("outside", "tag:db", "80"), single, nil, ""},
		"the backend's port":     {allow("outside", "*", "3000"), remapped, web, ""},
		"the virtual IP's port":  {allow("outside", "*", "80"), remapped, web, "8080:3000/tcp"},
		"the host's port":        {allow("outside", "tag:web", "8080"), single, nil, "8080:80/tcp"},
		"another protocol":       {allow("outside", "*", "80/udp"), single, web, "8080:80/tcp"},
		"another tag":            {allow("outside", "tag:db", "80"), single, web, "8080:80/tcp"},
		"only workloads":         {allow("*", "*", "80"), single, web, "8080:80/tcp"},
		"part of a range":        {allow("outside", "*", "82-90") + allow("host", "*", "1-80"), ranged, web, "8081:81/tcp"},
	} {
		p, err := Parse([]byte(c.policy))
		if err != nil {
			t.Fatal(err)
		}
		_, got, _ := strings.Cut(fmt.Sprint(ClosedPorts(overlay.Network{Policy: p}, c.service, c.backends)), ": ")
		if got, _, _ = strings.Cut(got, ";"); got != c.want {
			t.Errorf("%s: got the denied ports %q, want %q", name, got, c.want)
		}
	}
}

func TestNarrowestRule(t *testing.T) {
	tagged := func(tags ...string) Party { return Party{Kind: Workload, Tags: tags} }
	backends := []Party{tagged("web", "prod", "canary"), tagged("prod", "web")}
	var document []string
	for _, quoted := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(NarrowestRule([]string{"outside"}, backends, "80/tcp"), -1) {
		document = append(document, quoted[1])
	}
	p, err := Parse([]byte(strings.Join(document, "\n")))
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		from PartyKind
		to   Party
		port uint16
		want bool
	}{
		{Outside, backends[0], 80, true},
		{Outside, backends[1], 80, true},
		{Outside, backends[1], 81, false},
		{Outside, tagged("prod"), 80, false},
		{Host, backends[1], 80, false},
	} {
		if got := Evaluate(p, Flow{From: Party{Kind: c.from}, To: c.to, Proto: "tcp", Port: c.port}).Allowed; got != c.want {
			t.Errorf("%q allows %+v: %v", document, c, got)
		}
	}
	if got := NarrowestRule([]string{"outside"}, append(backends, tagged()), "80/tcp"); !strings.Contains(got, `"tag:TAG"`) {
		t.Errorf("without a shared tag: got %s, want a placeholder", got)
	}
}
