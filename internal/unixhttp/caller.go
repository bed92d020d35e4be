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
	return localuser.With(context.WithValue(ctx, callerKey{}, peer), sync.OnceValue(peer.user))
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

func credentials(c net.Conn) (peer caller) {
	u, ok := c.(*net.UnixConn)
	if !ok {
		return peer
	}
	raw, err := u.SyscallConn()
	if err != nil {
		return peer
	}
	_ = raw.Control(func(fd uintptr) {
		if cred, err := unix.GetsockoptUcred(
			int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED,
		); err == nil {
			peer = caller{true, cred.Uid, cred.Pid}
		}
	})
	return peer
}
