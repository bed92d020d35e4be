//go:build linux

package resolver

import (
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// fallbackFor returns the queries that Docker's resolver may answer once a listener's sockets are
// closed. The caller holds mu.
func (r *Resolver) fallbackFor(l *listener) nft.Fallback {
	if l.redirect.from != dockerResolver {
		return nft.NoFallback
	}
	if !nft.HasResolverFallback() {
		r.warnNoFallback.Do(func() {
			r.cfg.Log.Warn("Docker containers will have no DNS while the daemon is stopped; load the module nft_tproxy, and run the daemon outside a user namespace")
		})
		return nft.NoFallback
	}

	// Docker may forward from the host's namespace, where no policy applies.
	if l.server.RestrictsNames() {
		return nft.FallbackSingleLabels
	}
	return nft.FallbackAll
}

// makeTransparent lets a tproxy rule deliver packets to the listener's sockets.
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
	}
	return nil
}

// CloseInherited closes the previous daemon's sockets, for a daemon that cannot serve them. Queries
// then go to the workload's other resolvers instead of waiting.
func (r *Resolver) CloseInherited() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.logError(r.cfg.Store.removeUnclaimed())
}
