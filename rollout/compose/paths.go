package compose

import (
	"cmp"
	"context"
	"encoding/json"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// Bind is a file or directory that a service mounts from its host.
type Bind struct {
	Source, Target string
	IsData         bool // the service can write to it
	IsFile         bool // it is a config or a secret
	MustExist      bool // the file forbids Docker to create it
	hook           int  // the number of the pre_start hook that mounts it, from 1
}

// Binds returns the files and directories that the service mounts from its host.
func (s *Service) Binds() (binds []Bind) {
	for _, m := range s.Volumes {
		if m.Type == "bind" {
			mustExist := m.Bind.CreateHostPath != nil && !*m.Bind.CreateHostPath
			binds = append(binds, Bind{Source: m.Source, Target: path.Clean(m.Target), IsData: m.isHostData() && !m.ReadOnly, MustExist: mustExist})
		}
	}
	for _, f := range s.MountedFiles() {
		binds = append(binds, Bind{Source: f.HostPath, Target: f.Target, IsFile: true})
	}
	return binds
}

// HookBinds returns what only the service's pre_start hooks mount from the host.
func (s *Service) HookBinds() (binds []Bind) {
	inherited := s.Binds()
	for i, h := range s.PreStart {
		for _, b := range s.asService(h).Binds() {
			if !slices.Contains(inherited, b) {
				b.hook = i + 1
				binds = append(binds, b)
			}
		}
	}
	return binds
}

func (s *Service) asService(h startHook) *Service {
	return &Service{Volumes: h.Volumes, Configs: h.Configs, Secrets: h.Secrets, project: s.project}
}

// Dir returns the directory against which Compose resolves relative paths: that of the first file.
func (p *Project) Dir() string {
	dir := "."
	if i := slices.IndexFunc(p.Files, func(f Source) bool { return f.Path != "-" }); i >= 0 {
		dir = filepath.Dir(p.Files[i].Path)
	}
	dir, _ = filepath.Abs(dir) // Compose has done the same
	return dir
}

// IsAbsolute reports whether a bind mount has the same source for every client, unlike ./data, ~/data and
// $PWD/data.
func (s *Service) IsAbsolute(ctx context.Context, b Bind) bool {
	p := s.project
	p.readUnresolved.Do(func() { p.unresolved = p.unresolvedMounts(ctx) })
	mounts := p.unresolved[s.Name].Volumes
	if hooks := p.unresolved[s.Name].PreStart; b.hook > 0 && b.hook <= len(hooks) {
		mounts = hooks[b.hook-1].Volumes
	}
	for _, m := range mounts {
		if path.Clean(m.Target) == b.Target && !strings.Contains(m.Source, "$") {
			return path.Clean(m.Source) == path.Clean(b.Source)
		}
	}

	// Compose did not say, so only a path that is far from this user's files counts.
	home, _ := os.UserHomeDir()
	cwd, _ := os.Getwd()
	return !strings.HasPrefix(b.Source, home) && !strings.HasPrefix(b.Source, filepath.Dir(cwd))
}

// unresolvedVolumes has only strings, because any other setting may still be a variable.
type unresolvedVolumes []struct{ Source, Target string }

type mountsByService map[string]struct {
	Volumes  unresolvedVolumes
	PreStart []struct{ Volumes unresolvedVolumes } `json:"pre_start"`
}

// unresolvedMounts returns the mounts as a client with other directories would see them, or nil.
func (p *Project) unresolvedMounts(ctx context.Context) mountsByService {
	const elsewhere = "/nonexistent"
	home, _ := os.UserHomeDir()
	cli := p.cli
	cli.env = []string{
		"HOME=" + elsewhere, "USERPROFILE=" + elsewhere, "PWD=" + elsewhere,
		"DOCKER_CONFIG=" + cmp.Or(os.Getenv("DOCKER_CONFIG"), filepath.Join(home, ".docker")),
	}

	// Without resolved paths, Compose may not find an env_file or a label_file. It reads neither if it does
	// not interpolate.
	for _, flags := range [][]string{{}, {"--no-env-resolution"}, {"--no-interpolate"}} {
		var model struct{ Services mountsByService }
		out, _, err := cli.output(ctx, slices.Concat([]string{"config", "--format=json", "--no-path-resolution"}, flags, []string{"--"}, p.enabled)...)
		if err == nil && json.Unmarshal(out, &model) == nil {
			return model.Services
		}
	}
	return nil
}
