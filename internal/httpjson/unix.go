package httpjson

import (
	"context"
	"net"
)

// Unix is the DialContext of an http.Transport whose server is at a unix socket, whatever a URL
// says.
func Unix(socket string) func(ctx context.Context, _, _ string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", socket)
	}
}
