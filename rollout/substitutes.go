package rollout

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/plan"
)

// This file finds what can take the place of a bind mount whose source a host lacks.

// maxSubstitutedFiles is the size of a directory that still makes a readable list of configs.
const maxSubstitutedFiles = 30

// refuseBind returns the error for a missing source. Its lines cover all the service's mounts and hosts, because
// they may have to replace the whole list.
func (s *service) refuseBind(ctx context.Context, b compose.Bind) error {
	substitutes := s.substitutes(ctx)
	remedy := "copy it there, or use a volume, an absolute path for data, or a config or secret with a `file` in the project's directory"
	sub, isFound := substitutes[b.Target]
	switch {
	case !isFound:
	case sub.IsDir && len(sub.Files) == 0:
		remedy = "create it there, or replace this entry of `volumes` with a named volume"
	default:
		remedy = "copy it there or, if the container only reads it, remove this entry of `volumes` and use `configs`, whose files a rollout sends"
	}

	err := fmt.Errorf("cannot mount %s, which does not exist on this host; %s", b.Source, remedy)
	if !isFound {
		return err
	}
	return &Refusal{error: err, Fixes: s.MountFixes(substitutes, func(b compose.Bind) string { return s.PortableSource(ctx, b) })}
}

// substitutes returns them by the mount's target.
func (s *service) substitutes(ctx context.Context) map[string]compose.Substitute {
	instances, found := s.host.instances[s.Name], map[string]compose.Substitute{}
	for _, b := range s.Binds() {
		var refusing int
		for _, instance := range instances {
			if isRefused, _ := instance.lacksSource(ctx, b); isRefused {
				refusing++
			}
		}
		if b.IsFile || refusing == 0 {
			continue
		}

		// A host that has the path, or a container, may have data.
		isNew := refusing == len(instances) && !slices.ContainsFunc(instances, func(s *service) bool { return len(s.before) > 0 })
		sub, ok := substituteFor(s.host.project.Dir(), b)
		if isData := sub.IsDir && b.IsData; ok && (isNew || !isData) {
			found[b.Target] = sub
		}
	}
	return found
}

// wantedAfterEdits omits the writable mounts that the printed lines turn into configs, as they do a ./Caddyfile
// without :ro. Those are no reason to keep the service on one host.
func (s *service) wantedAfterEdits(ctx context.Context) plan.Service {
	wanted := s.wanted()
	if !wanted.OwnsData() || s.host.address.SSH == "" {
		return wanted
	}
	storage := s.Storage()
	for target, sub := range s.substitutes(ctx) {
		if becomesConfig := !sub.IsDir || len(sub.Files) > 0; becomesConfig {
			wanted.Writable = slices.DeleteFunc(wanted.Writable, func(text string) bool { return text == compose.BindMountPrefix+storage[target] })
		}
	}
	return wanted
}

// substituteFor looks at a mount's source on this machine. A writable one is taken for data, which configs cannot
// hold, unless it is text. A directory that has no data yet becomes a volume.
func substituteFor(dir string, b compose.Bind) (_ compose.Substitute, ok bool) {
	sub := compose.Substitute{Name: nameIn(dir, b.Source), IsDir: true}
	info, err := os.Stat(b.Source)
	switch {
	case sub.Name == "":
		return sub, false
	case err != nil:
		return sub, errors.Is(err, fs.ErrNotExist) && b.IsData && path.Ext(sub.Name) == ""
	case !info.IsDir():
		sub.IsDir = false
		return sub, suitsConfig(readLocalFile(dir, b.Source), b)
	}

	err = fs.WalkDir(os.DirFS(b.Source), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || slices.Contains([]string{".gitkeep", ".keep", ".gitignore", ".DS_Store"}, entry.Name()) {
			return err
		}
		sub.Files = append(sub.Files, name)
		if len(sub.Files) > maxSubstitutedFiles || !suitsConfig(readLocalFile(dir, filepath.Join(b.Source, name)), b) {
			return errors.ErrUnsupported
		}
		return nil
	})
	return sub, err == nil && (len(sub.Files) > 0 || b.IsData)
}

func suitsConfig(f localFile, b compose.Bind) bool {
	isText := len(f.content) > 0 && !bytes.Contains(f.content, []byte{0})
	return f.err == nil && (isText || !b.IsData)
}
