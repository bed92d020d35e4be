//go:build linux

package hostdns

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// lookupTimeout bounds the test lookups, which an attach waits for.
const lookupTimeout = 2 * time.Second

// Result says whether a network's names resolve on the host. Only Link and Verdict are set if they do.
type Result struct {
	Link    zone.HostLink
	Verdict overlay.Verdict
	Problem string // with the remedy
	Fix     string // a command
}

// Check looks up the host's own name in each link's network, as a program would that reads
// resolv.conf. It therefore also accepts a resolver that the user has configured, such as dnsmasq.
func (k *Keeper) Check(ctx context.Context, resolvers dns.Upstream) (results []Result) {
	k.mu.Lock()
	errs := k.errs
	k.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	links := *k.links.Load()
	results = make([]Result, len(links))
	var wg sync.WaitGroup
	for i, link := range links {
		wg.Go(func() { results[i] = diagnose(link, resolves(ctx, resolvers, link), errs[link.Interface]) })
	}
	wg.Wait()

	if r := k.routing.Load(); r != nil {
		for _, link := range links {
			if problem, found := r.problems[link.Interface]; found {
				results = append(results, problem)
			}
		}
	}
	return results
}

// resolves reports whether the resolvers get the link's name from heddle.
func resolves(ctx context.Context, resolvers dns.Upstream, link zone.HostLink) bool {
	kind := msg.TypeAAAA
	if link.Gateway.Is4() {
		kind = msg.TypeA
	}
	q := new(msg.Msg).SetQuestion(link.Name+".", kind)
	raw, err := q.Pack()
	if err != nil { // not every workload name is a valid DNS name
		raw, _ = q.SetQuestion(zone.Domain+".", kind).Pack()
	}

	var reply msg.Msg
	raw, err = resolvers.Forward(ctx, raw, q)
	return err == nil && reply.Unpack(raw) == nil && isFromHeddle(&reply, link.Subnet)
}

// isFromHeddle reports whether a reply for a workload's name is heddle's, and not that of a server that
// denies or answers every name. The name has no address while its node is drained.
func isFromHeddle(reply *msg.Msg, subnet netip.Prefix) bool {
	isInSubnet := func(rr msg.RR) bool {
		var ip netip.Addr
		switch rr := rr.(type) {
		case *msg.A:
			ip, _ = netip.AddrFromSlice(rr.A.To4())
		case *msg.AAAA:
			ip, _ = netip.AddrFromSlice(rr.AAAA)
		}
		return subnet.Contains(ip)
	}
	return reply.Rcode == msg.RcodeSuccess && (len(reply.Answer) == 0 || slices.ContainsFunc(reply.Answer, isInSubnet))
}

// diagnose explains the outcome of a lookup. err is from configuring systemd-resolved for the link.
func diagnose(link zone.HostLink, resolves bool, err error) Result {
	if resolves {
		return Result{Link: link, Verdict: overlay.Good}
	}

	dnsmasq := fmt.Sprintf("server=/%s/%s", zone.Domain, link.Gateway)
	r := Result{Link: link, Verdict: overlay.Warning}
	switch {
	case errors.Is(err, errNotRunning):
		r.Problem = fmt.Sprintf(
			"%s does not resolve on this host, because systemd-resolved is not running; add `%s` to the configuration of dnsmasq, or `resolver %s;` to that of nginx",
			link.Name, dnsmasq, netip.AddrPortFrom(link.Gateway, 53))
		r.Fix = fmt.Sprintf(
			"echo %s > /etc/dnsmasq.d/heddle.conf && systemctl restart dnsmasq   # or start systemd-resolved", dnsmasq)
	case errors.Is(err, errOnlyFallback):
		r.Problem = fmt.Sprintf(
			"%s does not resolve on this host, because systemd-resolved has only fallback DNS servers and would stop using them if heddle added its own; list them under DNS= in /etc/systemd/resolved.conf",
			link.Name)
		r.Fix = "echo DNS=ADDRESS >> /etc/systemd/resolved.conf && systemctl restart systemd-resolved"
	case err != nil:
		r.Verdict = overlay.Problem
		r.Problem = fmt.Sprintf(
			"%s does not resolve on this host, because systemd-resolved cannot be configured for %s: %v",
			link.Name, link.Interface, err)
		r.Fix = "resolvectl status " + link.Interface + "   # systemd-networkd must not manage the interface"
	default:
		r.Problem = fmt.Sprintf(
			"%s does not resolve through /etc/resolv.conf, although systemd-resolved is configured for it; make that file a link to /run/systemd/resolve/stub-resolv.conf or add `%s` to the configuration of dnsmasq, and allow DNS to %s in the host's firewall",
			link.Name, dnsmasq, link.Gateway)
		r.Fix = "resolvectl query " + link.Name + " && ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf"
	}
	return r
}
