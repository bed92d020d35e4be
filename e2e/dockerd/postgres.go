//go:build linux

package dockerd

import (
	"context"
	_ "embed"
	"fmt"
)

// Postgres is the image that ImportPostgres creates. Like the image of that name on Docker Hub, it has
// psql and pg_isready, and creates a database with the password POSTGRES_PASSWORD at its first start.
// Its version is the machine's.
const Postgres = "postgres:17-alpine"

//go:embed postgres.sh
var postgresScript string

// ImportPostgres creates the Postgres image from busybox and Debian's PostgreSQL, whose programs are
// in the directory bin.
func (e *Engine) ImportPostgres(ctx context.Context, bin string) error {
	if err := e.host.Run(ctx, e.command([]string{"sh", "-c", postgresScript, "sh", Postgres, bin})...); err != nil {
		return fmt.Errorf("failed to import image %s: %w", Postgres, err)
	}
	return nil
}
