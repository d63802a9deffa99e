// SPDX-License-Identifier: Apache-2.0
pragma solidity 0.8.37;

import {TaskEscrow} from "../../contracts/TaskEscrow.sol";
import {Handler} from "./Handler.sol";
import {ReenteringWorker} from "./Workers.sol";

/// @dev Invariants for any sequence of calls. I1: the contract is exactly solvent. I2: ether is conserved. I3: a
/// channel pays at most the signed amount, once. I5: a task leaves `Open` once. I6: no account loses value through
/// another's action, except collateral after an exit delay. I4 (accepted vouchers are paid) is in Guarantee.t.sol.
contract InvariantsTest {
    Handler private _handler;
    TaskEscrow private _escrow;

    function setUp() public {
        _handler = new Handler(false);
        _escrow = _handler.escrow();
    }

    function targetContracts() public view returns (address[] memory targets) {
        targets = new address[](1);
        targets[0] = address(_handler);
    }

    /// @dev Hardhat repeats all the random calls for each invariant function, so one function has all the checks.
    function invariant_I1_I2_I3_I5_and_no_reentrancy() public view {
        _checkBalanceEqualsLiabilities();
        _checkEtherIsConserved();
        _checkChannelsPayAtMostTheSignedAmount();
        _checkTasksLeaveOpenOnce();
        _checkNoReentrancy();
    }

    function _checkBalanceEqualsLiabilities() private view {
        require(address(_escrow).balance == _handler.owed(), "I1: ether held differs from what is owed");
    }

    function _checkEtherIsConserved() private view {
        require(address(_escrow).balance == _handler.ethIn() - _handler.ethOut(), "I2: ether appeared or vanished");
    }

    function _checkChannelsPayAtMostTheSignedAmount() private view {
        require(!_handler.settledFell(), "I3: settled fell");
        for (uint256 i = 0; i < 3; ++i) {
            address requester = _handler.requesters(i);
            for (uint256 j = 0; j < 5; ++j) {
                address worker = _handler.workers(j);
                uint256 settled = _escrow.channelOf(requester, worker).settled;
                require(settled <= _handler.signed(requester, worker), "I3: settled more than was signed");
                if (requester == worker) continue;  // its balance also changes for other reasons
                require(settled == _handler.paid(requester, worker), "I3: settled differs from what was paid");
            }
        }
    }

    function _checkTasksLeaveOpenOnce() private view {
        require(!_handler.paidMoreThanOnce(), "I5: a completion paid another amount than the reward");
        for (uint256 i = 0; i < _handler.idCount(); ++i) {
            (uint256 closings, bool open) = _handler.closingsAt(i);
            require(closings == (open ? 0 : 1), "I5: a task was closed twice, or never");
        }
    }

    /// @dev Recording a re-entry exceeds the payee's gas stipend, so a re-entry would show up as a credit.
    function _checkNoReentrancy() private view {
        ReenteringWorker worker = ReenteringWorker(payable(_handler.workers(3)));
        require(worker.reentries() == 0 && _escrow.balanceOf(address(worker)) == 0, "a payee re-entered");
    }
}

contract RightsInvariantTest {
    Handler private _handler;

    function setUp() public {
        _handler = new Handler(true);
    }

    function targetContracts() public view returns (address[] memory targets) {
        targets = new address[](1);
        targets[0] = address(_handler);
    }

    function invariant_I6_no_loss_through_other_accounts() public view {
        require(!_handler.lost(), "I6: a call by another made an account poorer");
    }
}
