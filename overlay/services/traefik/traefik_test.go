package traefik

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// web returns a service with a server at 10.0.0.n, unless n is 0. Labels get the prefix "traefik.".
func web(n byte, labels ...string) source {
	s := source{problem.Service("net", "web"), map[string]string{"traefik.enable": "true"}, []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: 8080}}, nil, services.Ready}
	if n != 0 {
		s.servers = []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, n})}
	}
	for _, l := range labels {
		k, v, _ := strings.Cut(l, "=")
		s.labels["traefik."+k] = v
	}
	return s
}

const rule = "http.routers.r.rule=R"

// mergedJSON returns the merged configuration as JSON without quotes, and the problems.
func mergedJSON(t *testing.T, all ...source) (config, problems string) {
	c, p := merge(all)
	b, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(string(b), `"`, ""), strings.Trim(fmt.Sprint(p), "[]")
}

func TestSuspendedServersAreTheLastResort(t *testing.T) {
	suspended := web(1, rule)
	suspended.rank = services.Candidate{Unreachable: true}.Rank()
	for want, from := range map[string][]source{
		"servers:[{url:http://10.0.0.1:8080}]": {suspended},
		"servers:[{url:http://10.0.0.2:8080}]": {suspended, web(2, rule)},
	} {
		if got, _ := mergedJSON(t, from...); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestLabelsBecomeRoutes(t *testing.T) {
	for want, from := range map[string][]source{
		"{http:{routers:{r:{rule:R,service:r}},services:{r:{loadbalancer:{servers:[{url:http://10.0.0.1:8080},{url:http://10.0.0.2:8080}]}}}}}": {web(1, rule), web(2, rule)},

		"r:{loadbalancer:{passhostheader:true}}":      {web(0, rule)},
		"entrypoints:[a,b]":                           {web(1, "HTTP.Routers.r.entryPoints=a, b")},
		"tls:{}":                                      {web(1, "http.routers.r.tls=true")},
		"{rule:R,service:r}":                          {web(1, rule, "http.routers.r.tls=false")},
		"tls:{domains:[{main:a},{sans:[b]}]}":         {web(1, "http.routers.r.tls=true", "http.routers.r.tls.domains[0].main=a", "http.routers.r.tls.domains[1].sans=b")},
		"customrequestheaders:{X-Mine:a,b}":           {web(1, "http.middlewares.m.headers.customRequestHeaders.X-Mine=a,b")},
		"{http:{routers:{r:{service:api@internal}}}}": {web(1, "http.routers.r.service=api@internal")},
		"servers:[{address:10.0.0.1:53}]":             {web(1, "udp.services.s.loadbalancer.server.port=53")},

		"service:s}},services:{s:{loadbalancer:{servers:[{url:h2c://10.0.0.1:81}]}}": {web(1, rule, "http.services.s.loadbalancer.server.port=81", "http.services.s.loadbalancer.server.scheme=h2c")},
	} {
		if got, problems := mergedJSON(t, from...); !strings.Contains(got, want) || problems != "" {
			t.Errorf("got %s %s, want %s", got, problems, want)
		}
	}
}

func TestInvalidLabelDisablesOnlyItsOwnRoutes(t *testing.T) {
	want, _ := mergedJSON(t, web(1, rule))
	for labels, problem := range map[string]string{
		"enable=false":                                  "",
		"enable=incomplete":                             "too long",
		"enable=":                                       "traefik.enable=true",
		"http.routers.x.middleware=auth":                "unknown option",
		"http.routers":                                  "unknown option",
		"http.routers.x.priority=high":                  "not a valid number",
		"http.routers.x.tls=yes":                        "neither true nor false",
		"http.routers.x.RULE=b":                         "the same",
		"http.routers.x.service=\x7f":                   "character",
		"http.middlewares.x.ratelimit.period=1day":      "not a valid time",
		"udp.routers.x.entrypoints=dns":                 "invalid port",
		"tcp.services.x.loadbalancer.server.port=65536": "invalid port",

		"http.services.x.loadbalancer.server.scheme=http://other/":                              "scheme",
		"http.services.a.loadbalancer.server.port=1 http.services.b.loadbalancer.server.port=2": "several services",
	} {
		got, problems := mergedJSON(t, web(1, rule), web(2, append(strings.Fields(labels), "http.routers.x.rule=X")...))
		if got != want || !strings.Contains(problems, problem) || (problem == "") != (problems == "") {
			t.Errorf("labels %q: unexpected configuration %s or problems %s", labels, got, problems)
		}
	}
}

func TestConflictingElementsAreOmitted(t *testing.T) {
	got, problems := mergedJSON(t, web(1, rule), web(2, rule+"2"))
	if strings.Contains(got, "routers") || !strings.Contains(problems, "traefik.http.routers.r is omitted") {
		t.Errorf("got configuration %s and problems %s, want the router omitted", got, problems)
	}
}

func FuzzLabels(f *testing.F) {
	f.Add("http.middlewares.m.plugin.a.b=1", "http.middlewares.m.plugin.a.b.c=2")
	f.Add("tcp.routers.r.tls.domains[].main=a", "tcp.routers.r.tls=false")
	f.Fuzz(func(t *testing.T, a, b string) {
		if got, problems := mergedJSON(t, web(1, a, b)); problems != "" && got != "{}" {
			t.Errorf("got the configuration %s despite the problems %s", got, problems)
		}
	})
}

// A container that is not ready serves only if it is the last, and cannot disturb the routes of others.
func TestLastResortDoesNotConflict(t *testing.T) {
	const port = "http.services.s.loadbalancer.server.port=80"
	ready, starting := web(1, rule, port), web(2, rule+" && Path(`/new`)", port)
	starting.rank = services.Candidate{Health: health.Parse(health.ContainerStarting)}.Rank()

	want, _ := merge([]source{ready})
	if got, problems := merge([]source{starting, ready}); len(problems) > 0 || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v and %q, want %v", got, problems, want)
	}
	if got, _ := merge([]source{starting}); !strings.Contains(fmt.Sprint(got), starting.servers[0].String()) {
		t.Errorf("the last resort is not a server in %v", got)
	}
}
