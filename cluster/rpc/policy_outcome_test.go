package rpc

import "context"

func (fakeNode) AwaitPolicy(context.Context, PolicyQuery) (o Outcome, _ error) { return o, nil }
func (fakeNode) AwaitChange(context.Context, Change) (o Outcome, _ error)      { return o, nil }
func (fakeNode) Confirm(context.Context, Change) ([]string, error)             { return nil, nil }
