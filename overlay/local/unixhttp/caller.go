//go:build linux

package unixhttp

import (
	"context"
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/localuser"
)

// caller identifies the process that opened a connection; see SO_PEERCRED in unix(7).
type caller struct {
	known bool // false if the connection has no credentials
	uid   uint32
	pid   int32
}

type callerKey struct{}

// WithCaller returns a context that carries the peer credentials of c.
func WithCaller(ctx context.Context, c net.Conn) context.Context {
	peer := credentials(c)
	ctx = context.WithValue(ctx, callerKey{}, peer)
	return localuser.With(ctx, sync.OnceValue(peer.user))
}

// callerOf returns the caller of a request. An unidentified caller is unprivileged.
func callerOf(ctx context.Context) caller {
	c, _ := ctx.Value(callerKey{}).(caller)
	return c
}

// ByRoot reports whether a request came from root.
func ByRoot(ctx context.Context) bool {
	c := callerOf(ctx)
	return c.known && c.uid == 0
}

// CallerPID returns the process that made a request, or 0 if it is unknown or in another PID namespace.
func CallerPID(ctx context.Context) int { return int(callerOf(ctx).pid) }

// credentials returns the process at the other end of c, or the zero value if it is unknown.
func credentials(c net.Conn) (peer caller) {
	unixConn, ok := c.(*net.UnixConn)
	if !ok {
		return peer
	}
	raw, err := unixConn.SyscallConn()
	if err != nil {
		return peer
	}

	_ = raw.Control(func(fd uintptr) {
		cred, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err == nil {
			peer = caller{known: true, uid: cred.Uid, pid: cred.Pid}
		}
	})
	return peer
}
