//go:build linux

package lab

import "os"

const (
	// DockerPrefix is where tools/install-docker.sh unpacks the current Docker release. Its programs
	// come before the system's in every host's PATH.
	DockerPrefix = "/opt/heddle-docker"
	// SystemPath is the PATH of the programs that the machine's own packages install.
	SystemPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

	dockerPath = DockerPrefix + "/usr/sbin:" + DockerPrefix + "/usr/bin"
	// dockerConfig replaces ~/.docker, whose contexts could point the CLI outside the lab.
	dockerConfig = "/run/lab/docker"
)

// configureDockerCLI makes `docker compose` available on the calling host.
func configureDockerCLI() error {
	if err := os.Mkdir(dockerConfig, 0o755); err != nil {
		return err
	}
	// Podman reads this file too, and fails without it.
	if err := os.WriteFile(dockerConfig+"/config.json", []byte("{}\n"), 0o644); err != nil {
		return err
	}
	return os.Symlink(DockerPrefix+"/usr/libexec/docker/cli-plugins", dockerConfig+"/cli-plugins")
}
