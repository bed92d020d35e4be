// Package compose runs `docker compose`, and reads the project that it resolves from the user's files.
package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// exitTimeout is how long Compose may take to exit after an interrupt.
const exitTimeout = 3 * time.Second

// CLI runs Compose for one project.
type CLI struct {
	Files []string
	Flags []string // the others that select the project
	Stdin []byte   // the content of the file "-"
	env   []string

	// usesVariable passes Files in COMPOSE_FILE, because Compose has found them itself. With --file, it would not read
	// the working directory's .env.
	usesVariable bool
}

// At returns a CLI for the engine at a value of DOCKER_HOST.
func (c CLI) At(address string) CLI {
	c.env = []string{"DOCKER_HOST=" + address, "DOCKER_CONTEXT=", "DOCKER_TLS=", "DOCKER_TLS_VERIFY="}
	return c
}

// With returns a CLI that applies edits after the project's files. They go through standard input, because they may
// have secrets, and a killed rollout would leave a file behind.
func (p *Project) With(edits []Fix) (CLI, error) {
	c := p.cli
	if len(edits) == 0 {
		return c, nil
	}

	c.usesVariable = c.usesVariable || len(c.Files) == 0
	c.Files = slices.Clone(p.sourcePaths())
	switch i := slices.Index(c.Files, "-"); {
	case i < 0:
		c.Files, c.Stdin = append(c.Files, "-"), nil
	case i < len(c.Files)-1:
		return c, errors.New("cannot add settings to the project, because another file follows standard input; give `--file -` last")
	}
	c.Stdin = slices.Concat(c.Stdin, []byte(strings.Join(Lines(edits), "\n")+"\n"))
	return c, nil
}

// PullImage pulls an image that need not be a service's.
func (c CLI) PullImage(ctx context.Context, name string) error {
	c.Files, c.Flags = []string{"-"}, []string{"--project-name=heddle", "--env-file=" + os.DevNull}
	c.Stdin = fmt.Appendf(nil, "services: {image: {image: %q}}", name)
	return c.Run(ctx, "pull")
}

// Run runs a command, and discards its output unless it fails.
func (c CLI) Run(ctx context.Context, args ...string) error {
	_, _, err := c.output(ctx, args...)
	return err
}

func (c CLI) output(ctx context.Context, args ...string) (stdout []byte, stderr string, err error) {
	command := []string{"compose", "--ansi=never", "--progress=quiet"}
	if c.usesVariable {
		c.env = append(slices.Clone(c.env), "COMPOSE_PATH_SEPARATOR=|", "COMPOSE_FILE="+strings.Join(c.Files, "|"))
		c.Files = nil
	}
	for _, file := range c.Files {
		command = append(command, "--file="+file)
	}
	cmd := exec.CommandContext(ctx, "docker", slices.Concat(command, c.Flags, args)...)
	// A rollout never touches the containers of other services.
	cmd.Env = append(os.Environ(), "COMPOSE_REMOVE_ORPHANS=false", "COMPOSE_IGNORE_ORPHANS=true")
	cmd.Env = append(cmd.Env, c.env...)
	var messages strings.Builder
	cmd.Stdin, cmd.Stderr, cmd.WaitDelay = bytes.NewReader(c.Stdin), &messages, exitTimeout
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }

	stdout, err = cmd.Output()
	stderr = strings.TrimSpace(strings.Join(slices.DeleteFunc(strings.Split(messages.String(), "\n"), isMisleading), "\n"))
	switch {
	case ctx.Err() != nil:
		return nil, "", ctx.Err()
	case errors.Is(err, exec.ErrNotFound), strings.HasPrefix(stderr, "unknown flag: --"):
		return nil, "", errors.New("cannot run `docker compose`; install the Docker CLI and Compose 2.29 or later on this machine")
	case err != nil:
		return nil, "", fmt.Errorf("`docker compose %s` failed: %s", args[0], cmp.Or(failureOf(stderr), err.Error()))
	}
	return stdout, stderr, nil
}

// isMisleading recognizes Compose's warnings that it ignores a setting that a rollout uses.
func isMisleading(warning string) bool {
	isAboutOrder := strings.Contains(warning, "update_config") && strings.Contains(strings.ToLower(warning), "swarm")
	return isAboutOrder || strings.Contains(warning, "`uid`, `gid` and `mode` are not supported")
}
