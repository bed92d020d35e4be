//go:build linux

package dockerd

import (
	"context"
	_ "embed"
	"fmt"
)

// Nginx is the image that ImportNginx creates. Like the image of that name on Docker Hub, it has a
// shell and wget, runs nginx in the foreground, and shuts it down gracefully with SIGQUIT.
//
// It responds to / with the container's host name, and to /large with 1 MiB. Both have that name in
// the header X-Backend. To change that, replace /etc/nginx/conf.d/default.conf. The variable
// START_DELAY makes the container wait that many seconds before it runs its command.
const Nginx = "nginx:alpine"

//go:embed nginx.sh
var nginxScript string

// ImportNginx creates the Nginx image from the machine's nginx and busybox.
func (e *Engine) ImportNginx(ctx context.Context) error {
	if err := e.host.Run(ctx, e.command([]string{"sh", "-c", nginxScript, "sh", Nginx})...); err != nil {
		return fmt.Errorf("failed to import image %s: %w", Nginx, err)
	}
	return nil
}
