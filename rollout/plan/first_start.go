package plan

import (
	"cmp"
	"fmt"
)

// FirstStart holds the facts about a service that is about to get its first container on a host.
type FirstStart struct {
	Service
	Storage  string // describes Writable
	IsPlaced bool   // the file lists hosts
	Copies   []Copy
	Stores   []Store
	Namesake string // describes another project's workload with one of its names, if any
	Unseen   string // describes the hosts that may have its data, but cannot be examined, if any
}

// Copy is a container of the service on another host, or one that this rollout creates first.
type Copy struct {
	Host       string
	IsRunning  bool
	IsUnlisted bool // the host is not one of the service's
}

// Store is a volume or path that is empty on this host, or may be, and is in use on another.
type Store struct {
	Source, Host string
	Writer       string // another service that writes to it there; otherwise it is this one's
	IsUnlisted   bool   // as in Copy
	IsEmptyHere  bool   // for certain
}

// Judge returns the refusal of a service that moves away from its data, or else describes a risk, if there is one.
func (f FirstStart) Judge() (risk string, refusal error) {
	if refusal := f.checkMove(); refusal != nil {
		return "", refusal
	}

	isExclusive := f.OwnsData() && !f.IsJob && !f.IsGlobal
	if isExclusive && len(f.Copies) > 0 {
		return fmt.Sprintf(
			"this starts a second copy under the same name as that on %s, but with separate data in %s; unless it replicates its data, keep it on one host with x-heddle.hosts",
			f.Copies[0].Host, f.Storage), nil
	}
	if len(f.Writable) > 0 && !f.IsJob && f.Namesake != "" {
		return fmt.Sprintf(
			"it would share a name with %s, but have separate data in %s; to update that one, use its project's name in `name:` or -p, or else use another network",
			f.Namesake, f.Storage), nil
	}

	for _, s := range f.Stores {
		switch {
		case s.Writer != "":
			risk = cmp.Or(risk, fmt.Sprintf(
				"%s may stay empty here, because %s writes to it on %s; run this service there, or use storage that the hosts share",
				s.Source, s.Writer, s.Host))
		case isExclusive || s.IsUnlisted && !f.IsJob:
			risk = fmt.Sprintf("%s may be empty here, while %s may have its data; copy that to this host, or keep the service there", s.Source, s.Host)
		}
	}
	if isExclusive && f.Unseen != "" {
		risk = cmp.Or(risk, fmt.Sprintf("it may start without its data, because %s cannot be checked; if the data is there, copy it first", f.Unseen))
	}
	return risk, nil
}

func (f FirstStart) checkMove() error {
	if !f.IsPlaced || !f.OwnsData() {
		return nil
	}
	for _, c := range f.Copies {
		if c.IsUnlisted && (c.IsRunning || !f.IsJob) {
			return ErrMove(c.Host)
		}
	}
	for _, s := range f.Stores {
		if len(f.Copies) == 0 && s.Writer == "" && s.IsUnlisted && s.IsEmptyHere {
			return fmt.Errorf("cannot move it here from %s, which has its data in %s; copy that to this host, or delete it there to start empty", s.Host, s.Source)
		}
	}
	return nil
}

// ErrMove returns the refusal to start a service while a host that is no longer its own has its container.
func ErrMove(from string) error {
	return fmt.Errorf(
		"cannot move it here from %[1]s, which has its data; put %[1]s back in place of this host in x-heddle.hosts, or stop and remove its container there, and copy the data",
		from)
}
