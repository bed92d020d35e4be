package hostconn

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
)

const defaultDockerSocket = "/var/run/docker.sock"

// CheckAccess reports whether heddle's socket or Docker's denies this user. If so, rootEnv has the variables with
// which root finds the same Docker engine. Any other failure is left to the request that meets it.
func CheckAccess(ctx context.Context, heddleSocket string) (isDenied bool, rootEnv []string) {
	if os.Geteuid() == 0 {
		return false, nil
	}
	dockerSocket, err := findDocker(ctx)
	if err != nil {
		return false, nil // root's Docker may not be the one that the user means
	}

	if dockerSocket != defaultDockerSocket {
		rootEnv = []string{"DOCKER_HOST=unix://" + dockerSocket}
	}
	return denies(ctx, heddleSocket) || denies(ctx, dockerSocket), rootEnv
}

func denies(ctx context.Context, socket string) bool {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, fs.ErrPermission)
}

// ExtendSudoPath lets a process that sudo has started find docker. Some distributions omit these directories from
// secure_path.
func ExtendSudoPath() error {
	if os.Getenv("SUDO_UID") == "" {
		return nil
	}
	return os.Setenv("PATH", os.Getenv("PATH")+":/usr/local/sbin:/usr/local/bin:/snap/bin")
}
