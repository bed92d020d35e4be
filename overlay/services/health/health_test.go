package health

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

const (
	starting  = overlay.HealthStarting
	healthy   = overlay.HealthHealthy
	unhealthy = overlay.HealthUnhealthy
)

// In results, + is a success, and - and x are failures with different causes.
func TestCheckState(t *testing.T) {
	for _, c := range []struct {
		name       string
		rise, fall int
		from       string
		results    string
		want       string // each change of verdict, after the number of results so far
	}{
		{"the first success", 3, 2, starting, "--+", "2 starting: refused, 3 healthy"},
		{"a success at once", 1, 2, starting, "+++", "1 healthy"},
		{"never a success", 1, 3, starting, "-------", "3 starting: refused"},
		{"isolated failures", 1, 2, healthy, "-+-+-+", ""},
		{"failures in a row", 1, 2, healthy, "+--", "3 unhealthy: refused"},
		{"a threshold of one failure", 1, 1, healthy, "-", "1 unhealthy: refused"},
		{"recovery after one success", 1, 2, healthy, "--+", "2 unhealthy: refused, 3 healthy"},
		{"recovery after three successes", 3, 2, unhealthy, "++-+++", "6 healthy"},
		{"it stays unhealthy", 2, 2, unhealthy, "-----", ""},
		{"default thresholds", 0, 0, healthy, "-+--", "4 unhealthy: refused"},
		{"another cause, while starting", 1, 2, starting, "--x-xx--", "2 starting: refused, 6 starting: late, 8 starting: refused"},
		{"another cause, while unhealthy", 2, 2, healthy, "--xxxx+x", "2 unhealthy: refused, 4 unhealthy: late"},
		{"failures before a state changed don't count after", 1, 2, unhealthy, "-+-+", "2 healthy"},
	} {
		t.Run(c.name, func(t *testing.T) {
			state := NewCheckState(overlay.Health{Kind: overlay.HealthTCP, Rise: c.rise, Fall: c.fall}, Verdict{State: c.from})
			var changes []string
			for i, r := range c.results {
				if state.Observe(map[rune]string{'-': "refused", 'x': "late"}[r]) {
					changes = append(changes, fmt.Sprint(i+1, " ", Combine([]Verdict{state.Verdict()})))
				}
			}
			if got := strings.Join(changes, ", "); got != c.want {
				t.Errorf("verdict changes are %q, want %q", got, c.want)
			}
		})
	}
}

// The state changes exactly when the threshold of consecutive results is reached.
func TestStateFollowsConsecutiveResults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rise, fall := rapid.IntRange(1, 4).Draw(t, "rise"), rapid.IntRange(1, 4).Draw(t, "fall")
		c := NewCheckState(overlay.Health{Kind: overlay.HealthTCP, Rise: rise, Fall: fall}, Verdict{State: healthy})
		state, streak, last := healthy, 0, true
		for _, ok := range rapid.SliceOf(rapid.Bool()).Draw(t, "results") {
			if streak++; ok != last {
				streak = 1
			}
			last = ok
			if ok && state == unhealthy && streak >= rise {
				state = healthy
			} else if !ok && state == healthy && streak >= fall {
				state = unhealthy
			}
			before := c.Verdict()
			if c.Observe(map[bool]string{false: "cause"}[ok]) != (before != c.Verdict()) || c.Verdict().State != state {
				t.Fatalf("got %v after %d results of %v, want %s", c.Verdict(), streak, ok, state)
			}
		}
	})
}

func TestCombine(t *testing.T) {
	v := func(state, cause string) Verdict { return Verdict{state, cause} }
	for want, all := range map[string][]Verdict{
		"":                     nil,
		"healthy":              {v(healthy, ""), v(healthy, "")},
		"starting":             {v(healthy, ""), v(starting, "")},
		"starting: cause":      {v(starting, ""), v(starting, "cause"), v(healthy, "")},
		"unhealthy: this":      {v(starting, "not this"), v(unhealthy, "this"), v(unhealthy, "nor this"), v(healthy, "")},
		"unhealthy: two lines": {v(unhealthy, "two\n\tlines\x1b")},
	} {
		if got := Combine(all); got != want {
			t.Errorf("%v is %q, want %q", all, got, want)
		}
		if len(all) == 1 && ParseVerdict(want) != v(unhealthy, "two lines") {
			t.Errorf("%q parses as %v", want, ParseVerdict(want))
		}
	}
	for _, other := range []string{"", "healthy", "leaving", "of a later version: x"} {
		if ParseVerdict(other) != v(healthy, "") {
			t.Errorf("%q parses as %v", other, ParseVerdict(other))
		}
	}
}

func TestSanitizeCause(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := rapid.OneOf(rapid.String(), rapid.StringN(100, 400, -1), rapid.Map(rapid.SliceOf(rapid.Byte()), func(b []byte) string { return string(b) })).Draw(t, "cause")
		l := SanitizeCause(s)
		if len(l) > maxCauseLength || !utf8.ValidString(l) || strings.ContainsAny(l, "\n\r\t\x1b\x00") || SanitizeCause(l) != l {
			t.Fatalf("Line returned %q (%d bytes), want one short printable line", l, len(l))
		}
	})
}

func service(name string, port uint16, h overlay.Health) overlay.Service {
	return overlay.Service{Network: "blue", ServiceSpec: overlay.ServiceSpec{
		Name: name, Mode: overlay.ModeVIP, Ports: []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: port}}, Health: h,
	}}
}

func TestChecks(t *testing.T) {
	tcp, http := overlay.Health{Kind: overlay.HealthTCP}, overlay.Health{Kind: overlay.HealthHTTP, Path: "/up", Interval: time.Second}
	command := overlay.Health{Kind: overlay.HealthCmd, Command: "true"}
	elsewhere := service("web", 80, tcp)
	elsewhere.Network = "red"
	selects := service("front", 8443, http)
	selects.Selector = map[string]string{"tier": "front"}
	hostile := service("web", 8080, command)
	portless := service("web", 8080, tcp)
	portless.Ports = nil
	for _, c := range []struct {
		name     string
		own      overlay.Health
		services []overlay.Service
		want     string
	}{
		{"none", overlay.Health{}, []overlay.Service{service("web", 8080, overlay.Health{}), service("db", 5432, tcp)}, ""},
		{"service check", overlay.Health{}, []overlay.Service{service("web", 8080, tcp), elsewhere}, "tcp 8080"},
		{"own check on the service's port", http, []overlay.Service{service("web", 8080, overlay.Health{})}, "http 8080 /up"},
		{"own check with an explicit port", overlay.Health{Kind: overlay.HealthTCP, Port: 9}, []overlay.Service{service("web", 8080, overlay.Health{})}, "tcp 9"},
		{"own check without a port", tcp, nil, ""},
		{"two services", overlay.Health{}, []overlay.Service{service("web", 8080, tcp), selects}, "http 8443 /up, tcp 8080"},
		{"duplicate checks", tcp, []overlay.Service{service("web", 8080, tcp), service("web", 8080, tcp)}, "tcp 8080"},
		{"a command", command, []overlay.Service{service("web", 8080, tcp)}, "cmd 0 true, tcp 8080"},
		{"a service's command is ignored", overlay.Health{}, []overlay.Service{hostile}, ""},
		{"an unknown kind", overlay.Health{Kind: "grpc", Port: 7}, []overlay.Service{portless}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := &overlay.Record{Network: "blue", Service: "web", Labels: map[string]string{"tier": "front"}}
			var got []string
			for _, h := range Checks(r, c.own, c.services) {
				if h != h.DefaultHealth() {
					t.Errorf("%+v lacks defaults", h)
				}
				got = append(got, strings.TrimSpace(fmt.Sprint(h.Kind, " ", h.Port, " ", h.Path, h.Command)))
			}
			if got := strings.Join(got, ", "); got != c.want {
				t.Errorf("checks are %q, want %q", got, c.want)
			}
		})
	}
}

func TestTarget(t *testing.T) {
	v4, v6 := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("fd00::2")
	h := overlay.Health{Port: 80}
	for want, ips := range map[string][]netip.Addr{"10.0.0.2:80": {v6, v4}, "[fd00::2]:80": {v6}, "invalid AddrPort": nil} {
		if got := Target(ips, h).String(); got != want {
			t.Errorf("%v: %s, want %s", ips, got, want)
		}
	}
}
