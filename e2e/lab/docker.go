//go:build linux

package lab

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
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

	const plugins = dockerConfig + "/cli-plugins"
	if err := os.Mkdir(plugins, 0o755); err != nil {
		return err
	}
	programs, err := filepath.Glob(prefix + "/usr/libexec/docker/cli-plugins/*")
	for _, program := range programs {
		if name := filepath.Base(program); name == "docker-compose" {
			err = errors.Join(err, os.WriteFile(plugins+"/"+name, fmt.Appendf(nil, composeScript, program), 0o755))
		} else {
			err = errors.Join(err, os.Symlink(program, plugins+"/"+name))
		}
	}
	return err
}

// composeScript saves a third of the CPU time of `docker compose`, which a rollout calls several times. The
// CLI would start Compose twice, first for its metadata, and each start collects a small heap repeatedly.
const composeScript = `#!/bin/sh
if [ "$1" = docker-cli-plugin-metadata ]; then
	echo '{"SchemaVersion": "0.1.0", "Vendor": "Docker Inc."}'
else
	GOGC=800 exec %s "$@"
fi
`
