package problems

import (
	"slices"

	"github.com/heddle-net/heddle/overlay/problem"
)

// Silences holds the codes that the operator does not want reported.
type Silences struct {
	Everywhere []problem.Code // from the configuration, and the reporting node's label

	bySubject map[problem.Subject][]problem.Code
	invalid   []problem.Problem
}

// AddLabels applies an object's label, and returns its codes. A network's also covers its services.
func (s *Silences) AddLabels(subject problem.Subject, labels map[string]string) (codes []problem.Code) {
	for _, name := range problem.ListIn(labels[problem.LabelSilence]) {
		if _, known := KindOf(problem.Code(name)); known {
			codes = append(codes, problem.Code(name))
			continue
		}
		unknown := problem.New(problem.InvalidLabel, subject, "the label %s of %s %s has the unknown code %.80q",
			problem.LabelSilence, subject.Kind, subject.Name, name)
		s.invalid = append(s.invalid, unknown.As(problem.Advice).Fix("use a code that `heddle status` prints"))
	}

	if len(codes) > 0 {
		if s.bySubject == nil {
			s.bySubject = map[problem.Subject][]problem.Code{}
		}
		s.bySubject[subject] = append(s.bySubject[subject], codes...)
	}
	return codes
}

func (s Silences) covers(p problem.Problem) bool {
	return slices.Contains(s.Everywhere, p.Code) || slices.Contains(s.bySubject[p.Subject], p.Code) ||
		slices.Contains(s.bySubject[problem.Network(p.Subject.Network)], p.Code)
}
