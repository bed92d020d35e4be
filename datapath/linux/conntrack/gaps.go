package conntrack

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/vishvananda/netlink/nl"

	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

const (
	ignoreInvalidResets = "net/netfilter/nf_conntrack_tcp_ignore_invalid_rst"

	// defaultUnacknowledged is the kernel's value of the timeout that TolerateGaps raises.
	defaultUnacknowledged = 5 * time.Minute
)

// ErrIntolerant means that TolerateGaps cannot work on this kernel.
var ErrIntolerant = errors.New("the kernel lacks nf_conntrack_tcp_ignore_invalid_rst, which requires Linux 5.14")

// CanTolerateGaps returns why TolerateGaps cannot work in the calling thread's namespace, or nil.
func CanTolerateGaps() error {
	_, err := sysctl.Read(ignoreInvalidResets)
	if errors.Is(err, os.ErrNotExist) {
		return ErrIntolerant
	}
	return err
}

// TolerateGaps prepares the calling thread's namespace for TCP connections of which it sees few segments.
// It would take those for invalid, and forget an idle connection whose last acknowledgment it has missed.
// The settings are never undone, because such connections depend on them for as long as they are open.
func TolerateGaps() error {
	if err := CanTolerateGaps(); err != nil {
		return err
	}
	return sysctl.Write([]sysctl.Setting{
		ignoreInvalidResets + "=1",
		"net/netfilter/nf_conntrack_tcp_be_liberal=1",
		sysctl.Setting(fmt.Sprint("net/netfilter/nf_conntrack_tcp_timeout_unacknowledged=", HalfClosedSeconds)),
	})
}

// Lifetimes are how long a namespace keeps the entry of an open TCP connection after its last segment.
type Lifetimes struct {
	established, halfClosed, unacknowledged time.Duration
	unanswered                              time.Duration // after repeated retransmissions
}

// ReadLifetimes returns those of the calling thread's namespace.
func ReadLifetimes() (Lifetimes, error) {
	l := Lifetimes{
		established: readTimeout("established"), halfClosed: readTimeout("close_wait"),
		unacknowledged: readTimeout("unacknowledged"), unanswered: readTimeout("max_retrans"),
	}
	if min(l.established, l.halfClosed, l.unacknowledged, l.unanswered) == 0 {
		return l, errors.New("failed to read the sysctls nf_conntrack_tcp_timeout_*; load the module nf_conntrack")
	}
	return l, nil
}

// Corrected returns when an entry would expire if conntrack had seen every segment of its silent connection,
// and whether it must be told.
func (l Lifetimes) Corrected(f Flow, silence time.Duration, isUnanswered bool) (_ time.Duration, differs bool) {
	const rounding = 3 * time.Second

	var idle time.Duration
	switch f.tcpState {
	case nl.TCP_CONNTRACK_ESTABLISHED:
		idle = l.established - silence
	case nl.TCP_CONNTRACK_CLOSE_WAIT:
		idle = l.halfClosed - silence
	default:
		return 0, false
	}

	isShort := f.ExpiresIn <= l.unanswered
	if !isUnanswered { // conntrack may have missed the end of a retransmission or of a zero window
		return idle, isShort && idle > l.unanswered
	}
	hasSeenMore := f.ExpiresIn > idle+rounding
	return max(0, l.unanswered-silence), !isShort && !hasSeenMore
}

// KeepsStrays reports whether TolerateGaps has prolonged the entries that IsStray finds.
func (l Lifetimes) KeepsStrays() bool { return l.unacknowledged > defaultUnacknowledged }

// IsStray reports whether an entry without replies, which a segment of an unknown connection has created,
// would have expired without TolerateGaps.
func (l Lifetimes) IsStray(f Flow) bool {
	silence := min(l.established, l.unacknowledged) - f.ExpiresIn
	return f.tcpState == nl.TCP_CONNTRACK_ESTABLISHED && !f.hasReply && f.ExpiresIn > l.unanswered && silence >= l.unanswered
}
