//go:build linux

package hostdns

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

var (
	link4 = zone.HostLink{
		Interface: "heddle0", Name: "me.shop.heddle.internal",
		Subnet: netip.MustParsePrefix("10.64.0.0/24"), Gateway: netip.MustParseAddr("10.64.0.1"),
	}
	link6 = zone.HostLink{
		Interface: "heddle1", Name: "me.six.heddle.internal",
		Subnet: netip.MustParsePrefix("fd00:6::/64"), Gateway: netip.MustParseAddr("fd00:6::1"),
	}
)

// fixedResolver gives the same reply to every query.
type fixedResolver struct {
	dns.Upstream
	rcode  int
	record string
	err    error
}

func (f fixedResolver) Forward(_ context.Context, _ []byte, q *msg.Msg) ([]byte, error) {
	reply := new(msg.Msg).SetRcode(q, f.rcode)
	if rr, _ := msg.NewRR(q.Question[0].Name + " " + f.record); f.record != "" {
		reply.Answer = append(reply.Answer, rr)
	}
	raw, err := reply.Pack()
	return raw, errors.Join(err, f.err)
}

func TestResolves(t *testing.T) {
	invalidName := link4
	invalidName.Name = "me..shop.heddle.internal"
	for name, tt := range map[string]struct {
		link     zone.HostLink
		resolver fixedResolver
		want     bool
	}{
		"IPv4":            {link4, fixedResolver{record: "A 10.64.0.7"}, true},
		"IPv6":            {link6, fixedResolver{record: "AAAA fd00:6::7"}, true},
		"drained node":    {link4, fixedResolver{}, true},
		"invalid name":    {invalidName, fixedResolver{}, true},
		"public resolver": {link4, fixedResolver{rcode: msg.RcodeNameError}, false},
		"wildcard":        {link4, fixedResolver{record: "A 192.0.2.7"}, false},
		"no reply":        {link4, fixedResolver{err: context.DeadlineExceeded}, false},
	} {
		if got := resolves(t.Context(), tt.resolver, tt.link); got != tt.want {
			t.Errorf("%s: got %t, want %t", name, got, tt.want)
		}
	}
}

func TestDiagnose(t *testing.T) {
	for _, tt := range []struct {
		link     zone.HostLink
		resolves bool
		err      error
		verdict  overlay.Verdict
		problem  string
	}{
		{link4, true, nil, overlay.Good, ""},
		{link4, true, errNotRunning, overlay.Good, ""},
		{link4, false, errNotRunning, overlay.Warning, "`server=/heddle.internal/10.64.0.1`"},
		{link6, false, errNotRunning, overlay.Warning, "`resolver [fd00:6::1]:53;`"},
		{link4, false, errOnlyFallback, overlay.Warning, "under DNS="},
		{link4, false, errors.New("link is managed"), overlay.Problem, "for heddle0: link is managed"},
		{link4, false, nil, overlay.Warning, "stub-resolv.conf"},
	} {
		got := diagnose(tt.link, tt.resolves, tt.err)
		if got.Verdict != tt.verdict || !strings.Contains(got.Problem, tt.problem) || (got.Fix == "") != tt.resolves {
			t.Errorf("resolves %t, error %v: got %+v, want %s with %q", tt.resolves, tt.err, got, tt.verdict, tt.problem)
		}
	}
}

func TestDependOnFallback(t *testing.T) {
	own, other := server{Index: 7, Bytes: link4.Gateway.AsSlice()}, server{Bytes: []byte{192, 0, 2, 53}}
	for name, tt := range map[string]struct {
		servers servers
		want    bool
	}{
		"no servers":            {servers{}, false},
		"only fallback":         {servers{fallback: []server{other}}, true},
		"fallback and heddle's": {servers{configured: []server{own}, fallback: []server{other}}, true},
		"another server":        {servers{configured: []server{own, other}, fallback: []server{other}}, false},
	} {
		if got := tt.servers.dependOnFallback([]zone.HostLink{link4, link6}); got != tt.want {
			t.Errorf("%s: got %t, want %t", name, got, tt.want)
		}
	}
}
