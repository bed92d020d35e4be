package httpjson

import (
	"context"
	"net"
)

// Unix returns a DialContext function for http.Transport that connects to a Unix socket, regardless
// of the URL's host.
func Unix(socket string) func(ctx context.Context, _, _ string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", socket)
	}
}
