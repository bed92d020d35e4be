package rollout

import (
	"archive/tar"
	"bytes"
	"context"
	"path"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/rollout/compose"
)

// These bound the search for the configs and secrets that the Compose file no longer lists.
const (
	maxExaminedFiles = 100
	maxUnlistedSize  = 4 << 20
)

// archiveCopiedFiles returns the configs and secrets that Compose has copied into a container. Those that
// the Compose file no longer lists are recognized by being read-only, which is Compose's default.
func (d *docker) archiveCopiedFiles(ctx context.Context, c dockerContainer, files []compose.File) ([]byte, error) {
	var changes []struct{ Path string }
	if err := d.get(ctx, "/containers/"+c.ID+"/changes", &changes); err != nil {
		return nil, err
	}
	// Caches, which would use up the limit, are usually deeper.
	slices.SortStableFunc(changes, func(a, b struct{ Path string }) int { return strings.Count(a.Path, "/") - strings.Count(b.Path, "/") })
	isSkipped := map[string]bool{}
	for _, change := range changes {
		isSkipped[path.Dir(change.Path)] = true
	}
	for _, m := range c.Mounts {
		isSkipped[m.Destination] = true
	}

	isListed := map[string]bool{}
	for _, change := range changes {
		if !isSkipped[change.Path] && len(isListed) < maxExaminedFiles {
			isListed[change.Path] = false
		}
	}
	for _, f := range files {
		if !isSkipped[f.Target] {
			isListed[f.Target] = true
		}
	}

	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for name, listed := range isListed {
		header, content, err := d.readFile(ctx, c.ID, name)
		if err != nil && listed {
			return nil, err
		}
		isFile := err == nil && header != nil && header.Typeflag == tar.TypeReg
		if !isFile || !listed && (header.Mode&0o222 != 0 || archive.Len()+len(content) > maxUnlistedSize) {
			continue
		}
		header.Name, header.Format = name, tar.FormatPAX
		if err := w.WriteHeader(header); err != nil {
			return nil, err
		}
		_, _ = w.Write(content) // Close reports a failure
	}
	if archive.Len() == 0 { // Docker refuses even an empty archive for a read-only container
		return nil, nil
	}
	err := w.Close()
	return archive.Bytes(), err
}
