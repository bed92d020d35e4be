//go:build linux

package cluster

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/e2e/lab"
)

// UnderlayBytes returns the number of bytes that a host has sent and received on its underlay
// interface.
func UnderlayBytes(h *lab.Host) (int64, error) {
	b, err := os.ReadFile(h.Path("/proc/1/net/dev"))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		if counters, ok := strings.CutPrefix(strings.TrimSpace(line), "eth0:"); ok {
			var received, sent, x int64
			_, err := fmt.Sscan(counters, &received, &x, &x, &x, &x, &x, &x, &x, &sent)
			return received + sent, err
		}
	}
	return 0, fmt.Errorf("%s: interface eth0 not found", h.Name())
}

// Fetch returns the body of a response from a host's daemon that is not JSON, such as a profile.
func Fetch(ctx context.Context, h *lab.Host, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://heddle"+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Transport{
		DisableKeepAlives: true, DisableCompression: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", h.Path("/run/heddle/heddle.sock"))
		},
	}).RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: GET %s: %s", h.Name(), path, resp.Status)
	}
	return io.ReadAll(resp.Body)
}

// Metrics returns the values of a daemon's metrics, keyed by name and labels as they are exported.
func Metrics(ctx context.Context, h *lab.Host) (map[string]float64, error) {
	b, err := Fetch(ctx, h, "/metrics")
	if err != nil {
		return nil, err
	}
	values := map[string]float64{}
	for line := range strings.Lines(string(b)) {
		i := strings.LastIndexByte(line, ' ')
		if i < 0 || line[0] == '#' {
			continue
		}
		if values[line[:i]], err = strconv.ParseFloat(strings.TrimSpace(line[i:]), 64); err != nil {
			return nil, fmt.Errorf("%s: invalid metric %q: %w", h.Name(), line, err)
		}
	}
	return values, nil
}
