package shortage

import (
	"errors"
	"syscall"
)

// ErrConntrack means that a packet was dropped for lack of a conntrack entry. The kernel reports no error
// for that.
var ErrConntrack = errors.New("the conntrack table is full; raise net.netfilter.nf_conntrack_max")

// PreventedCheck is like Is for the error of a health check, which also needs a process, or a source port
// and a conntrack entry.
func PreventedCheck(err error) bool {
	return Is(err) || errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EADDRNOTAVAIL) || errors.Is(err, ErrConntrack)
}
