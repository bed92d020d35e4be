//go:build linux

package dockerd

import (
	"context"
	_ "embed"
	"fmt"
)

// Proxy describes the image of a reverse proxy. Like the image of that name on Docker Hub, it has a
// shell and an HTTP client that verifies certificates.
type Proxy struct {
	Image   string
	Program string // where tools/setup.sh installs it
	Client  string
	command string
}

// The proxies of deploy/examples.
var (
	Caddy = Proxy{
		Image: "caddy:2.11", Program: "/opt/heddle-caddy/bin/caddy", Client: "curl",
		command: `["caddy", "run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"]`,
	}
	Traefik = Proxy{Image: "traefik:v3.7", Program: "/opt/heddle-traefik/bin/traefik", Client: "wget", command: `["traefik"]`}
)

//go:embed proxy.sh
var proxyScript string

// ImportProxy creates a proxy's image, which trusts the CAs that the host trusts now.
func (e *Engine) ImportProxy(ctx context.Context, p Proxy) error {
	if err := e.host.Run(ctx, e.command([]string{"sh", "-c", proxyScript, "sh", p.Image, p.Program, p.Client, p.command})...); err != nil {
		return fmt.Errorf("failed to import image %s: %w", p.Image, err)
	}
	return nil
}
