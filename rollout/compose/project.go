package compose

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// Project is the part of Compose's model that a rollout needs.
type Project struct {
	Name             string
	Services         map[string]*Service
	Networks         map[string]Network
	Volumes          map[string]struct{ Name string }
	Configs, Secrets map[string]fileSource

	Model    map[string]any `json:"-"` // all of it
	Files    []Source       `json:"-"`
	Selected []*Service     `json:"-"` // each after its dependencies
	Hosts    []sshdial.Host `json:"-"` // from x-heddle
	IsStack  bool           `json:"-"` // likewise
	Warnings []string       `json:"-"`
	// Misplaced describes the settings for heddle that are not where it reads them.
	Misplaced []string `json:"-"`
	// Written is the Model before Derive.
	Written map[string]any `json:"-"`

	cli         CLI
	enabled     []string // the arguments of `compose config`
	model       []byte   // its output
	environment string   // Compose's variables, if they can name a file, a config or a secret

	readUnresolved, readAllNames sync.Once
	unresolved                   mountsByService
	allNames                     []string
}

type fileSource struct{ File, Content, Environment string }

// Network is a network of a project.
type Network struct {
	Name       string
	External   bool
	Driver     string
	DriverOpts map[string]string `json:"driver_opts"`
	Hash       string            `json:"-"` // Compose recreates a network that is labeled with another

	Internal bool
	IPv4     *bool `json:"enable_ipv4"`
	IPv6     bool  `json:"enable_ipv6"`
	Labels   map[string]string
	IPAM     struct {
		Driver string
		Config []Pool
	}
}

// Pool is an entry of a network's ipam.config.
type Pool struct {
	Subnet, Gateway string
	Range           string            `json:"ip_range"`
	Aux             map[string]string `json:"aux_addresses"`
}

// UnmarshalJSON implements json.Unmarshaler.
func (n *Network) UnmarshalJSON(text []byte) error {
	var compact bytes.Buffer
	if err := json.Compact(&compact, text); err != nil {
		return err
	}
	n.Hash = fmt.Sprintf("%x", sha256.Sum256(compact.Bytes()))

	type fields Network
	return json.Unmarshal(text, (*fields)(n))
}

// Load reads the project, and selects the named services, or all if there are no names.
func Load(ctx context.Context, cli CLI, names []string) (*Project, error) {
	p, err := read(ctx, cli, nil)
	if err == nil && slices.ContainsFunc(names, func(name string) bool { return p.Services[name] == nil }) {
		p, err = read(ctx, cli, append(p.serviceNames(), names...)) // naming a service enables its profile
	}
	if err != nil {
		return nil, err
	}
	if err := p.selectServices(names); err != nil {
		return nil, err
	}

	sources := slices.AppendSeq(slices.Collect(maps.Values(p.Configs)), maps.Values(p.Secrets))
	if len(cli.Files) == 0 || slices.ContainsFunc(sources, func(s fileSource) bool { return s.Environment != "" }) {
		out, _, err := cli.output(ctx, "config", "--environment")
		if err != nil {
			return nil, err
		}
		p.environment = string(out)
	}

	model, _, err := cli.output(ctx, append([]string{"config", "--format=yaml", "--"}, p.enabled...)...)
	if err != nil {
		return nil, err
	}
	p.readSources()
	err = p.parseHosts(model)
	p.attributeHosts()
	return p, err
}

func read(ctx context.Context, cli CLI, enabled []string) (*Project, error) {
	model, warnings, err := cli.output(ctx, append([]string{"config", "--format=json", "--"}, enabled...)...)
	if err != nil {
		return nil, err
	}
	p, err := Parse(model)
	if err != nil {
		return nil, fmt.Errorf("failed to read the output of `docker compose config`: %w", err)
	}
	p.cli, p.enabled, p.Warnings = cli, enabled, slices.Collect(strings.Lines(warnings))
	return p, nil
}

// Parse reads the output of `docker compose config --format=json`.
func Parse(model []byte) (*Project, error) {
	p := &Project{model: model}
	// Compose escapes its output, so that it can read it again.
	unescaped := bytes.ReplaceAll(model, []byte("$$"), []byte("$"))
	var whole struct {
		Services map[string]map[string]json.RawMessage
	}
	if err := cmp.Or(json.Unmarshal(unescaped, p), json.Unmarshal(unescaped, &whole), json.Unmarshal(unescaped, &p.Model)); err != nil {
		return nil, err
	}
	p.Written = p.Model
	for name, s := range p.Services {
		s.WrittenPorts, s.Name, s.project, s.Settings = s.Ports, name, p, whole.Services[name]
		s.HasImageName = s.Image != ""
		s.Image = cmp.Or(s.Image, p.Name+"-"+name)
	}
	return p, nil
}

// Derive applies edits to the project and its services, and to all later commands.
func (p *Project) Derive(ctx context.Context, edits []Fix) error {
	cli, err := p.With(edits)
	if err != nil {
		return err
	}
	edited, err := read(ctx, cli, p.enabled)
	if err != nil {
		return err
	}
	if edited.Name != p.Name || !slices.Equal(edited.serviceNames(), p.serviceNames()) {
		return errFileChanged
	}

	p.cli, p.model, p.Model, p.Networks = cli, edited.model, edited.Model, edited.Networks
	for name, s := range p.Services {
		e := edited.Services[name]
		e.project, e.OwnHosts, e.Rerun, e.WrittenPorts = p, s.OwnHosts, s.Rerun, s.WrittenPorts
		*s = *e
	}
	return nil
}

var errFileChanged = errors.New("the Compose file has changed during the rollout; run the command again")

// IsExternal reports whether the file has an external network of a name.
func (p *Project) IsExternal(name string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(p.Networks)), func(n Network) bool { return n.External && n.Name == name })
}

func (p *Project) serviceNames() []string { return slices.Sorted(maps.Keys(p.Services)) }

// withDependencies returns the named services, each after its dependencies.
func (p *Project) withDependencies(names []string) (ordered []*Service) {
	visited := map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		s := p.Services[name]
		if s == nil || visited[name] {
			return
		}
		visited[name] = true
		for _, dependency := range slices.Sorted(maps.Keys(s.DependsOn)) {
			visit(dependency)
		}
		ordered = append(ordered, s)
	}
	for _, name := range names {
		visit(name)
	}
	return ordered
}

func (p *Project) selectServices(names []string) error {
	if len(names) == 0 {
		names = p.serviceNames()
	}
	p.Selected = slices.DeleteFunc(p.withDependencies(names), func(s *Service) bool { return !slices.Contains(names, s.Name) })
	if len(p.Selected) == 0 {
		return errors.New("the Compose file enables no service; name one, or add --profile")
	}
	for _, s := range p.Selected {
		if s.Provider != nil {
			return fmt.Errorf("cannot deploy %s, which has a provider in place of containers; use `docker compose up -d`", s.Name)
		}
	}
	return nil
}

// CheckUnchanged returns an error if the files were edited after Load. Compose reads them for every
// command, and would start containers that were never checked.
func (p *Project) CheckUnchanged(ctx context.Context) error {
	now, err := read(ctx, p.cli, p.enabled)
	if err == nil && !bytes.Equal(now.model, p.model) {
		return errFileChanged
	}
	return err
}

// Uninterpolated returns the model with its variables as the files have them, or nil. Lists that could be
// mappings, and the reverse, keep their form.
func (p *Project) Uninterpolated(ctx context.Context) (model map[string]any) {
	out, _, _ := p.cli.output(ctx, append([]string{"config", "--format=json", "--no-interpolate", "--"}, p.enabled...)...)
	_ = json.Unmarshal(out, &model) // Compose refuses a variable in some places
	return model
}

// Defines reports whether the file has a service, in any profile.
func (p *Project) Defines(ctx context.Context, name string) bool {
	if p.Services[name] != nil {
		return true
	}
	p.readAllNames.Do(func() {
		cli := p.cli
		cli.Flags = append(slices.Clone(cli.Flags), "--profile=*")
		out, _, _ := cli.output(ctx, "config", "--services")
		p.allNames = strings.Fields(string(out))
	})
	isUnknown := len(p.allNames) == 0
	return isUnknown || slices.Contains(p.allNames, name)
}

var nextVariable = regexp.MustCompile(`^($|[^\s=]*=)`)

// variableEquals reports whether a variable has a value. Compose prints values of several lines without
// quotes, so the list cannot be parsed.
func (p *Project) variableEquals(name, value string) bool {
	_, rest, found := strings.Cut("\n"+p.environment, "\n"+name+"="+value+"\n")
	return found && nextVariable.MatchString(rest)
}
