//go:build linux

package harness

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/e2e/lab"
)

// Metrics scrapes a daemon through its socket and returns the values by series.
func (env Env) Metrics(h *lab.Host) map[string]float64 {
	env.T.Helper()
	text := env.GetFromSocket(h, "/metrics")
	all := map[string]float64{}
	for line := range strings.Lines(text) {
		if at := strings.LastIndexByte(line, ' '); at > 0 && line[0] != '#' {
			v, err := strconv.ParseFloat(strings.TrimSpace(line[at:]), 64)
			if err != nil {
				env.T.Fatalf("%s: %v", line, err)
			}
			all[line[:at]] = v
		}
	}
	return all
}

// GetFromSocket returns the response body for a GET request to a daemon's socket.
func (env Env) GetFromSocket(h *lab.Host, path string) string {
	env.T.Helper()
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", h.Path("/run/heddle/heddle.sock"))
		},
	}}
	r, err := client.Get("http://heddle" + path)
	if err != nil {
		env.T.Fatal(err)
	}
	defer r.Body.Close()
	var text strings.Builder
	if _, err := bufio.NewReader(r.Body).WriteTo(&text); err != nil || r.StatusCode != http.StatusOK {
		env.T.Fatalf("%s: %s, %v: %s", path, r.Status, err, text.String())
	}
	return text.String()
}
