package hostconn

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// This file has both ends of the requests about the host's files.

// Content says what is at a path of the host.
type Content string

const (
	Unknown  Content = "" // not even Docker can look
	NoData   Content = "no data"
	SomeData Content = "some data"
)

// ContentOf returns NoData for a path that is missing or empty.
func (c *Conn) ContentOf(path string) Content {
	content, _ := c.ask(request{kindContent, path})
	return Content(content)
}

// IsFile reports whether an existing path is anything but a directory. See IsEmptyDir.
func (c *Conn) IsFile(path string) bool {
	isFile, _ := c.Exists(path + "/.heddle-no-such-entry")
	return isFile
}

// IsEmptyDir reports whether an existing path is an empty directory. It uses only requests that released hosts
// know: looking below a file is an error, which Exists does not take for absence.
func (c *Conn) IsEmptyDir(path string) bool {
	if c.ContentOf(path) != NoData {
		return false
	}
	isFile, err := c.Exists(path + "/entry")
	return err == nil && !isFile
}

func contentOf(path string) Content {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), err == nil && info.Mode().IsRegular() && info.Size() == 0:
		return NoData
	case err != nil:
		return Unknown
	case !info.IsDir():
		return SomeData
	}

	dir, err := os.Open(path)
	if err != nil {
		return Unknown
	}
	defer dir.Close()
	if names, _ := dir.Readdirnames(2); len(names) == 0 || slices.Equal(names, []string{"lost+found"}) {
		return NoData
	}
	return SomeData
}

// Digest identifies a file's content. It must not be printed or stored, because it would reveal a short secret.
func Digest(content []byte) string { return fmt.Sprintf("%x", sha256.Sum256(content)) }

// DigestOf returns "" if the user cannot read a file.
func (c *Conn) DigestOf(path string) string {
	digest, _ := c.ask(request{kindDigest, path})
	return digest
}

func digestOf(path string) string {
	const maxSize = 16 << 20 // more than a rollout sends
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() > maxSize {
		return ""
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	return Digest(content)
}

// CopyComment is the comment of the images that CopyToImage creates.
const CopyComment = "copied from a container by heddle rollout"

// CopyToImage creates an image from a container's files, without its volumes, and returns its ID. The files
// do not leave the host. Unlike `docker commit`, this does not need the container's own image.
func (c *Conn) CopyToImage(containerID string) (string, error) {
	return c.ask(request{kindCopy, containerID})
}

func copyToImage(ctx context.Context, containerID string) (string, error) {
	var exportErrors, importErrors strings.Builder
	exporter := exec.CommandContext(ctx, "docker", "export", "--", containerID)
	importer := exec.CommandContext(ctx, "docker", "import", "--message", CopyComment, "-")
	exporter.Stderr, importer.Stderr = &exportErrors, &importErrors
	files, err := exporter.StdoutPipe()
	if err != nil {
		return "", err
	}
	if err := exporter.Start(); err != nil {
		return "", err
	}

	importer.Stdin = files
	id, err := importer.Output()
	files.Close()
	if err = cmp.Or(err, exporter.Wait()); err != nil {
		return "", fmt.Errorf("failed to copy the container's files: %w: %s", err, strings.TrimSpace(exportErrors.String()+importErrors.String()))
	}
	return strings.TrimSpace(string(id)), nil
}
