//go:build linux

package dockerd

import (
	"context"
	"fmt"
)

const (
	// Miniflux is the image that ImportMiniflux creates. Like the image of that name on Docker Hub, it runs
	// the feed reader as an unprivileged user on port 8080. Each request for /healthcheck queries its PostgreSQL.
	Miniflux = "miniflux/miniflux:2.3"
	// MinifluxProgram is where tools/setup.sh installs it.
	MinifluxProgram = "/opt/heddle-miniflux/bin/miniflux.app"
)

// Docker 29 would spend seconds on compressing a plain tar.
const minifluxScript = `tar -c --mtime=@1 --transform 's,.*,usr/bin/miniflux,' -C / "${2#/}" | pigz -0n |
docker import -c 'CMD ["/usr/bin/miniflux"]' -c 'ENV LISTEN_ADDR=0.0.0.0:8080' -c 'EXPOSE 8080' -c 'USER 65534' - "$1"`

// ImportMiniflux creates the Miniflux image.
func (e *Engine) ImportMiniflux(ctx context.Context) error {
	if err := e.host.Run(ctx, e.command([]string{"sh", "-c", minifluxScript, "sh", Miniflux, MinifluxProgram})...); err != nil {
		return fmt.Errorf("failed to import image %s: %w", Miniflux, err)
	}
	return nil
}
