package calls

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// Addresses answers for a cluster's floating addresses.
type Addresses interface {
	Addresses(context.Context) ([]overlay.FloatingRow, error)
	// CreateAddress waits a moment for a node to hold it, and refuses one that a machine has.
	CreateAddress(context.Context, overlay.FloatingAddress) (overlay.FloatingRow, error)
	RemoveAddress(context.Context, string) error
}

var (
	addresses = On(Member, Fresh, "GET /v1/addresses",
		"Lists the floating addresses, and who holds them.", List(Addresses.Addresses))
	createAddress = On(Operator, Leader, "POST /v1/addresses",
		"Makes a floating address.", With(Addresses.CreateAddress)).
		Needs(func(overlay.FloatingAddress) (int, string) {
			return overlay.IngressLevel, "making a floating address"
		})
	removeAddress = On(Operator, Leader, "DELETE /v1/addresses/{ref}",
		"Removes a floating address.", Remove(Addresses.RemoveAddress))
)

func (c Client) Addresses(ctx context.Context) ([]overlay.FloatingRow, error) {
	return addresses.Ask(ctx, c, To{}, none)
}

func (c Client) CreateAddress(
	ctx context.Context, in overlay.FloatingAddress,
) (overlay.FloatingRow, error) {
	return createAddress.Ask(ctx, c, To{}, in)
}

func (c Client) RemoveAddress(ctx context.Context, address string) error {
	_, err := removeAddress.Ask(ctx, c, To{Ref: address}, none)
	return err
}
