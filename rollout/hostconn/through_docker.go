package hostconn

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os/exec"
	"strings"
	"time"
)

// contentThroughDocker examines a path that this user may not read, such as a volume's. It mounts the path in a
// container that never starts. The error is fs.ErrNotExist if the path is missing.
func contentThroughDocker(ctx context.Context, path string) (Content, error) {
	const emptyArchiveSize = 1024
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute) // it must clean up
	defer cancel()
	docker := func(args ...string) (string, error) {
		cmd := exec.CommandContext(ctx, "docker", args...)
		cmd.Stdin = bytes.NewReader(make([]byte, emptyArchiveSize))
		out, err := cmd.Output()
		return strings.TrimSpace(string(out)), err
	}

	image, err := docker("import", "--message=heddle rollout examines a path", "-")
	if err != nil {
		return Unknown, err
	}
	defer func() { _, _ = docker("image", "rm", image) }()

	mount := `--mount=type=bind,readonly,target=/examined,"source=` + strings.ReplaceAll(path, `"`, `""`) + `"` // CSV
	container, err := docker("create", "--network=none", mount, image, "/none")
	if failure, ok := errors.AsType[*exec.ExitError](err); ok && bytes.Contains(failure.Stderr, []byte("bind source path does not exist")) {
		return NoData, fs.ErrNotExist
	}
	if err != nil {
		return Unknown, err
	}
	defer func() { _, _ = docker("rm", container) }()

	reader := exec.CommandContext(ctx, "docker", "cp", container+":/examined", "-")
	archive, err := reader.StdoutPipe()
	if err == nil {
		err = reader.Start()
	}
	if err != nil {
		return Unknown, err
	}
	defer func() { _, _ = reader.Process.Kill(), reader.Wait() }() // the rest may be a whole database
	return contentOfArchive(archive), nil
}

// contentOfArchive is like contentOf, and reads only as far as it must.
func contentOfArchive(archive io.Reader) Content {
	content := Unknown
	for entries := tar.NewReader(archive); ; content = NoData {
		entry, err := entries.Next()
		if err == io.EOF {
			return content
		}
		if err != nil {
			return Unknown
		}

		_, inside, _ := strings.Cut(entry.Name, "/")
		if entry.Size > 0 || inside != "" && inside != "lost+found/" {
			return SomeData
		}
	}
}
