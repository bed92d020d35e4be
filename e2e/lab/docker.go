//go:build linux

package lab

import (
	"cmp"
	"fmt"
	"os"
)

// DockerRelease is an installation of tools/install-docker.sh, and a way to run it.
type DockerRelease struct {
	Major    int
	Prefix   string // its programs come before the system's in every host's PATH
	Nftables bool   // the firewall backend
}

var dockerReleases = map[string]DockerRelease{
	"29":          {Major: 29, Prefix: "/opt/heddle-docker29"},
	"29-nftables": {Major: 29, Prefix: "/opt/heddle-docker29", Nftables: true},
	"28":          {Major: 28, Prefix: "/opt/heddle-docker"},
}

// Docker returns the release that the variable TEST_DOCKER selects.
func Docker() DockerRelease {
	name := cmp.Or(os.Getenv("TEST_DOCKER"), "29")
	release, ok := dockerReleases[name]
	if !ok {
		panic(fmt.Sprintf("invalid TEST_DOCKER %q; use 29, 29-nftables or 28", name))
	}
	return release
}

func (r DockerRelease) path() string { return r.Prefix + "/usr/sbin:" + r.Prefix + "/usr/bin" }

const (
	// SystemPath is the PATH of the programs that the machine's own packages install.
	SystemPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

	// dockerConfig replaces ~/.docker, whose contexts could point the CLI outside the lab.
	dockerConfig = "/run/lab/docker"
)

// configureDockerCLI makes `docker compose` available on the calling host.
func configureDockerCLI(prefix string) error {
	if err := os.Mkdir(dockerConfig, 0o755); err != nil {
		return err
	}
	// Podman reads this file too, and fails without it.
	if err := os.WriteFile(dockerConfig+"/config.json", []byte("{}\n"), 0o644); err != nil {
		return err
	}
	return os.Symlink(prefix+"/usr/libexec/docker/cli-plugins", dockerConfig+"/cli-plugins")
}
