//go:build linux

package harness

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
)

// InstallProfile copies a file from deploy/ to a host.
func (env Env) InstallProfile(h *lab.Host, from, to string) {
	env.T.Helper()
	profile, err := os.ReadFile("../../../deploy/" + from)
	if err == nil {
		err = os.WriteFile(h.Path(to), profile, 0o644)
	}
	if err != nil {
		env.T.Fatal(err)
	}
	env.T.Cleanup(func() { _ = os.Remove(h.Path(to)) })
}

// EnableUFW installs heddle's profile without allowing it, and starts ufw with its default policies.
func (env Env) EnableUFW(h *lab.Host) {
	env.T.Helper()
	env.InstallProfile(h, "ufw/heddle", "/etc/ufw/applications.d/heddle")
	env.Sh(h, "ufw --force enable")
}

// PunchTimeout covers the longest pause between two attempts at hole punching.
const PunchTimeout = 2 * time.Minute

// WaitForPath waits until h reports a path to peer that starts with want, which has the form
// "KIND ADDRESS REASON".
func (env Env) WaitForPath(h, peer *lab.Host, want string) {
	env.T.Helper()
	format := `{{range .Peers}}{{if eq .Name "` + peer.Name() + `"}}{{.Path.Kind}} ` +
		`{{if .Path.Addr.IsValid}}{{.Path.Addr.Addr}}{{else}}-{{end}} {{.Path.Reason}}{{end}}{{end}}`
	env.Must(Eventually(env.T.Context(), PunchTimeout, func(ctx context.Context) error {
		out, err := env.Do(ctx, h, "status", "--format", format)
		if err == nil && !strings.HasPrefix(out, want) {
			err = fmt.Errorf("the path from %s to %s is %q, want %q", h.Name(), peer.Name(), out, want)
		}
		return err
	}))
}

// MoveBehindNAT calls Lab.NAT and marks the hosts as modified.
func (env Env) MoveBehindNAT(kind lab.NATKind, router *lab.Host, hosts ...*lab.Host) {
	env.T.Helper()
	env.MarkModified(router)
	for _, h := range hosts {
		env.MarkModified(h)
	}
	if err := env.NAT(kind, router, hosts...); err != nil {
		env.T.Fatal(err)
	}
}
