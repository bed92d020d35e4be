//go:build linux

package resolver

import (
	"fmt"
	"net/netip"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/internal/lasting"
)

// fallbackFor returns the queries that the engine's resolver may answer once a listener's sockets are
// closed. The caller holds mu.
func (r *Resolver) fallbackFor(l *listener) nft.Fallback {
	isDocker := l.redirect.from == dockerResolver
	if !isDocker && len(l.redirect.others) == 0 {
		return nft.NoFallback
	}
	if !nft.HasResolverFallback() {
		r.warnNoFallback.Do(func() {
			lasting.Warn(r.cfg.Log, lasting.Never, "Docker containers will have no DNS while the daemon is stopped; load the module nft_tproxy, and run the daemon outside a user namespace")
		})
		return nft.NoFallback
	}

	// Both engines may forward from the host's namespace, where no policy applies.
	switch isRestricted := l.server.RestrictsNames(); {
	case isDocker && isRestricted:
		return nft.FallbackSingleLabels
	case isDocker:
		return nft.FallbackAll
	case isRestricted:
		return nft.NoFallback
	default:
		return nft.FallbackAfterRefusal
	}
}

// updateFallbacks applies a policy that has arrived since the last pass, because the fallbacks stay as they
// are until the next daemon starts. The caller holds mu.
func (r *Resolver) updateFallbacks() {
	for _, l := range r.listeners {
		if l.redirect != nil && l.redirect.fallback != r.fallbackFor(l) {
			r.logError(r.maintainRedirect(l))
		}
	}
}

// releaseServers ends the redirect of a Podman container's name servers. If a policy restricts its names,
// only heddle's gateways are released. The caller holds mu.
func (r *Resolver) releaseServers(l *listener) error {
	if !l.server.RestrictsNames() {
		return r.removeRedirect(l)
	}

	isGateway := map[netip.Addr]bool{}
	if client := r.table.Load().ClientIn(l.redirect.ns); client != nil {
		for _, z := range client.Zones() {
			for _, subnet := range z.Subnets {
				isGateway[subnet.Gateway] = true
			}
		}
	}

	rule := l.redirectRule()
	rule.Fallback = nft.NoFallback
	rule.Others = slices.DeleteFunc(slices.Clone(rule.Others), func(a netip.Addr) bool { return isGateway[a] })
	return ignoreGone(r.cfg.Kernel.RedirectResolver(l.redirect.ns, rule))
}

// makeTransparent lets a tproxy rule deliver packets to the listener's sockets. It also marks their
// replies if they have the same source as Docker's.
func (l *listener) makeTransparent() error {
	for _, s := range l.sockets {
		var conn syscall.Conn = s.tcp
		if s.udp != nil {
			conn = s.udp
		}

		err := withFD(conn, func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_TRANSPARENT, 1) })
		if err != nil {
			return fmt.Errorf("failed to set IP_TRANSPARENT on a DNS socket in %s: %w", l.nsPath, err)
		}
		if l.redirect.from != dockerResolver {
			continue
		}

		err = withFD(conn, func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, nft.EngineMark) })
		if err != nil {
			return fmt.Errorf("failed to set SO_MARK on a DNS socket in %s: %w", l.nsPath, err)
		}
	}
	return nil
}

// CloseInherited closes the previous daemon's sockets, for a daemon that cannot serve them. Queries
// then go to the workload's other resolvers instead of waiting.
func (r *Resolver) CloseInherited() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.logError(r.cfg.Store.RemoveUnclaimed())
}
