//go:build linux

package unixhttp

import (
	"context"
	"net"

	"golang.org/x/sys/unix"
)

// caller is who has opened a connection, as the kernel noted then (unix(7), SO_PEERCRED).
type caller struct {
	root bool // the socket may be open to a group
	pid  int32
}

type callerKey struct{}

// WithCaller keeps who opened a connection for its requests.
func WithCaller(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, callerKey{}, credentials(c))
}

// callerOf is who has made a request. Who can't be told is nobody.
func callerOf(ctx context.Context) caller {
	c, _ := ctx.Value(callerKey{}).(caller)
	return c
}

// ByRoot says whether a request came from root.
func ByRoot(ctx context.Context) bool { return callerOf(ctx).root }

func credentials(c net.Conn) (who caller) {
	u, ok := c.(*net.UnixConn)
	if !ok {
		return who
	}
	raw, err := u.SyscallConn()
	if err != nil {
		return who
	}
	_ = raw.Control(func(fd uintptr) {
		if cred, err := unix.GetsockoptUcred(
			int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED,
		); err == nil {
			who = caller{cred.Uid == 0, cred.Pid}
		}
	})
	return who
}
