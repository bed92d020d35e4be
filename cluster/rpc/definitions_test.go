package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

func (s *fakeBackend) Definitions(context.Context) (d overlay.Definitions, _ error) { return d, nil }

func (s *fakeBackend) CreateNetworkWithPolicy(context.Context, overlay.NetworkWithPolicy) (r overlay.NetworkRow, _ error) {
	return r, nil
}

func (s *fakeBackend) Transact(context.Context, overlay.Transaction) ([]overlay.StepResult, error) {
	return nil, nil
}

func (fakeNode) Holder(context.Context, tracing.HolderQuery) (r tracing.HolderReport, _ error) {
	return r, nil
}

func (fakeNode) Absences(context.Context, tracing.NameQuery) ([]tracing.Absence, error) {
	return []tracing.Absence{}, nil
}

func (fakeNode) Problems(context.Context) ([]problem.Problem, error) { return []problem.Problem{}, nil }

func (fakeNode) ReceivesProbes(context.Context) (bool, error) { return false, nil }

func (fakeNode) ProbeAddress(context.Context, overlay.FloatingAddress) (string, error) {
	return "", nil
}
