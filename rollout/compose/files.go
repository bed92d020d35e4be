package compose

import (
	"cmp"
	"encoding/json"
	"path"
	"slices"
	"strconv"
	"strings"
)

// fileRef is an entry of a service's configs or secrets.
type fileRef struct {
	Source, Target string
	Access
}

// Access is who may read a config or a secret. A field is the zero value if the file does not set it.
type Access struct {
	UID, GID string
	Mode     *Mode
}

// Mode holds permission bits.
type Mode int64

// UnmarshalJSON accepts a decimal number, which older versions of Compose print, and an octal string.
func (m *Mode) UnmarshalJSON(text []byte) (err error) {
	if octal, isString := strings.CutPrefix(string(text), `"`); isString {
		*(*int64)(m), err = strconv.ParseInt(strings.TrimSuffix(octal, `"`), 8, 64)
		return err
	}
	return json.Unmarshal(text, (*int64)(m))
}

// File is a config or a secret of a service.
type File struct {
	Target string
	// HostPath is the file that is mounted. If it is empty, Compose copies the content into the container.
	HostPath string
	Equals   func(content string) bool
	Access
}

// MountedFiles returns the configs and secrets that have a `file`. Compose ignores one whose target a volume has.
func (s *Service) MountedFiles() []File {
	return slices.DeleteFunc(s.Files(), func(f File) bool {
		return f.HostPath == "" || slices.ContainsFunc(s.Volumes, func(m mount) bool { return path.Clean(m.Target) == f.Target })
	})
}

// Files returns the service's configs and secrets.
func (s *Service) Files() (files []File) {
	add := func(ref fileRef, source fileSource, dir string) {
		target := cmp.Or(ref.Target, ref.Source)
		if !path.IsAbs(target) {
			target = path.Join(dir, target)
		}
		equals := func(content string) bool {
			if source.Content == "" && source.Environment != "" {
				return s.project.variableEquals(source.Environment, content)
			}
			return content == source.Content
		}
		files = append(files, File{Target: path.Clean(target), HostPath: source.File, Equals: equals, Access: ref.Access})
	}

	for _, ref := range s.Configs {
		add(ref, s.project.Configs[ref.Source], "/")
	}
	for _, ref := range s.Secrets {
		add(ref, s.project.Secrets[ref.Source], "/run/secrets")
	}
	return files
}
