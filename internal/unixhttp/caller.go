//go:build linux

package unixhttp

import (
	"context"
	"net"

	"golang.org/x/sys/unix"
)

// caller identifies the process that opened a connection; see SO_PEERCRED in unix(7).
type caller struct {
	root bool // false for members of the socket group
	pid  int32
}

type callerKey struct{}

// WithCaller returns a context that carries the peer credentials of c.
func WithCaller(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, callerKey{}, credentials(c))
}

// callerOf returns the caller of a request. An unidentified caller is unprivileged.
func callerOf(ctx context.Context) caller {
	c, _ := ctx.Value(callerKey{}).(caller)
	return c
}

// ByRoot reports whether a request came from root.
func ByRoot(ctx context.Context) bool { return callerOf(ctx).root }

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
			peer = caller{cred.Uid == 0, cred.Pid}
		}
	})
	return peer
}
