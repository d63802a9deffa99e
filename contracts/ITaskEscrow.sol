// SPDX-License-Identifier: Apache-2.0
pragma solidity 0.8.37;

/// @title Escrow for swarm tasks
/// @notice Pays workers in two ways. Per-task escrow (path A) holds each task's reward until the requester settles it.
/// Payment channels (path B) lock collateral per worker, against which the requester signs cumulative vouchers off
/// chain.
/// @dev ETH only, with no owner, pausing or upgrades. All state is scoped by requester, so nobody can squat an ID or
/// touch another requester's funds. Per-task escrow trusts the requester, because the chain cannot verify that a page
/// was scraped. In a channel, the requester cannot reclaim collateral until `EXIT_DELAY` has passed.
interface ITaskEscrow {
    /// @notice The state of an escrowed task. It never returns to `None`, so an ID cannot be reused.
    enum TaskState {
        None,
        Open,
        Paid,
        Failed,
        Refunded
    }

    /// @notice An escrowed task. Fits in one storage slot.
    /// @param reward The escrowed reward, in wei.
    /// @param deadline Unix time after which the requester may take the reward back.
    /// @param state The current state.
    struct Task {
        uint96 reward;
        uint40 deadline;
        TaskState state;
    }

    /// @notice A payment channel from a requester to a worker. Fits in one storage slot.
    /// @param locked Collateral held now, in wei.
    /// @param settled The total paid so far, in wei. Never decreases.
    /// @param exitAt Unix time from which the requester may take the collateral back; 0 while the channel is open.
    struct Channel {
        uint96 locked;
        uint96 settled;
        uint40 exitAt;
    }

    /// @notice The outcome of one task.
    /// @param taskId The task ID.
    /// @param assignee The payee. May be zero if `success` is false.
    /// @param output The sha2-256 digest of the result.
    /// @param success True to pay the assignee, false to refund the requester's balance.
    struct Completion {
        bytes32 taskId;
        address assignee;
        bytes32 output;
        bool success;
    }

    /// @notice Collateral to add for a worker.
    /// @param worker The worker.
    /// @param amount The amount, in wei.
    struct Funding {
        address worker;
        uint96 amount;
    }

    /// @notice A requester's signed statement of the total owed to a worker (EIP-712, compact per EIP-2098).
    /// @param requester The signer and payer.
    /// @param worker The worker.
    /// @param cumulative The total ever owed, in wei. Also serves as the nonce.
    /// @param tasksRoot The hash chain over the tasks paid for; opaque to the contract, emitted for audit.
    /// @param r The signature's r.
    /// @param vs The signature's s, with the parity in its top bit.
    struct Voucher {
        address requester;
        address worker;
        uint96 cumulative;
        bytes32 tasksRoot;
        bytes32 r;
        bytes32 vs;
    }

    /// @notice A voucher that the requester submits itself, and which therefore needs no signature.
    /// @param worker The worker.
    /// @param cumulative The total ever owed, in wei.
    /// @param tasksRoot The hash chain over the tasks paid for.
    struct Settlement {
        address worker;
        uint96 cumulative;
        bytes32 tasksRoot;
    }

    /// @notice An account added to its free balance. Also emitted for ether sent with a funding call.
    /// @dev A balance can be rebuilt from events alone: add deposits, failed pushes, failed and refunded tasks and
    /// closed channels, then subtract withdrawals, task rewards and channel fundings.
    /// @param account The owner of the balance.
    /// @param amount The amount, in wei.
    event Deposited(address indexed account, uint256 amount);

    /// @notice Ether was withdrawn from a free balance.
    /// @param account The owner of the balance.
    /// @param to The recipient.
    /// @param amount The amount, in wei.
    event Withdrawn(address indexed account, address indexed to, uint256 amount);

    /// @notice A transfer to a payee failed, and the amount was credited to its free balance instead.
    /// @param account The payee.
    /// @param amount The amount, in wei.
    event PushFailed(address indexed account, uint256 amount);

    /// @notice A task was funded.
    /// @param requester The requester.
    /// @param taskId The task ID.
    /// @param reward The escrowed reward, in wei.
    /// @param deadline Unix time after which the requester may reclaim the reward.
    event TaskCreated(address indexed requester, bytes32 indexed taskId, uint96 reward, uint40 deadline);

    /// @notice A task was completed and paid.
    /// @param requester The requester.
    /// @param taskId The task ID.
    /// @param assignee The payee.
    /// @param paid The amount, in wei.
    /// @param output The sha2-256 digest of the result.
    event TaskCompleted(
        address indexed requester, bytes32 indexed taskId, address indexed assignee, uint96 paid, bytes32 output
    );

    /// @notice A task failed; its reward returned to the requester's balance.
    /// @param requester The requester.
    /// @param taskId The task ID.
    /// @param assignee The worker that attempted the task, or zero.
    /// @param refunded The amount, in wei.
    /// @param output The sha2-256 digest of any partial result.
    event TaskFailed(
        address indexed requester, bytes32 indexed taskId, address indexed assignee, uint96 refunded, bytes32 output
    );

    /// @notice A task's deadline passed and its reward returned to the requester's balance.
    /// @param requester The requester.
    /// @param taskId The task ID.
    /// @param refunded The amount, in wei.
    event TaskRefunded(address indexed requester, bytes32 indexed taskId, uint96 refunded);

    /// @notice Collateral was added to a channel, cancelling any pending exit.
    /// @param requester The requester.
    /// @param worker The worker.
    /// @param amount The amount, in wei.
    event ChannelFunded(address indexed requester, address indexed worker, uint96 amount);

    /// @notice A channel made a payment.
    /// @param requester The requester.
    /// @param worker The worker.
    /// @param paid The amount of this payment, in wei.
    /// @param settled The total paid so far, in wei.
    /// @param cumulative The voucher's amount. Exceeds `settled` if the collateral was insufficient.
    /// @param tasksRoot The voucher's hash chain.
    event ChannelSettled(
        address indexed requester,
        address indexed worker,
        uint96 paid,
        uint96 settled,
        uint96 cumulative,
        bytes32 tasksRoot
    );

    /// @notice The requester started to reclaim collateral. The worker has until `exitAt` to redeem.
    /// @param requester The requester.
    /// @param worker The worker.
    /// @param exitAt Unix time from which the collateral can be taken.
    event ExitStarted(address indexed requester, address indexed worker, uint40 exitAt);

    /// @notice Collateral returned to the requester's balance, by an exit or by the worker's release.
    /// @param requester The requester.
    /// @param worker The worker.
    /// @param returned The amount, in wei.
    event ChannelClosed(address indexed requester, address indexed worker, uint96 returned);

    /// @notice The amount is zero.
    error ZeroAmount();
    /// @notice A required address is zero.
    error ZeroAddress();
    /// @notice More ether was sent than the call needs.
    /// @param sent The value sent, in wei.
    /// @param needed The amount required, in wei.
    error ExcessValue(uint256 sent, uint256 needed);
    /// @notice The caller's free balance is too small.
    /// @param available The free balance, in wei.
    /// @param needed The amount required, in wei.
    error InsufficientBalance(uint256 available, uint256 needed);
    /// @notice The caller has already used this ID.
    /// @param id The task ID.
    error TaskExists(bytes32 id);
    /// @notice The task is not open.
    /// @param id The task ID.
    error TaskNotOpen(bytes32 id);
    /// @notice The deadline is not in the future.
    /// @param deadline The deadline given.
    error DeadlinePassed(uint40 deadline);
    /// @notice The deadline has not passed yet.
    /// @param id The task ID.
    /// @param deadline Its deadline.
    error DeadlineNotPassed(bytes32 id, uint40 deadline);
    /// @notice The voucher is not signed by its requester.
    /// @param recovered The actual signer.
    /// @param requester The expected signer.
    error WrongSigner(address recovered, address requester);
    /// @notice The voucher pays nothing: it was already redeemed, or no collateral is locked.
    /// @param requester The requester.
    /// @param worker The worker.
    error NothingDue(address requester, address worker);
    /// @notice The channel holds no collateral.
    /// @param requester The requester.
    /// @param worker The worker.
    error NothingLocked(address requester, address worker);
    /// @notice The exit has not started, or its delay has not elapsed.
    /// @param worker The worker.
    /// @param exitAt Unix time from which the exit can finish, or 0 if it has not started.
    error ExitNotReady(address worker, uint40 exitAt);
    /// @notice Too little gas to give the payee its full stipend.
    error PushGasTooLow();
    /// @notice The recipient rejected the withdrawal.
    /// @param to The recipient.
    error WithdrawFailed(address to);
    /// @notice The exit delay is outside 1 minute to 30 days.
    /// @param exitDelay The delay given, in seconds.
    error BadExitDelay(uint40 exitDelay);

    /// @notice Add ether to the caller's free balance.
    function deposit() external payable;

    /// @notice Withdraw ether from the caller's free balance.
    /// @param to The recipient. May differ from the caller, so that a contract that rejects ether can still collect.
    /// @param amount The amount, in wei.
    function withdraw(address to, uint256 amount) external;

    /// @notice Fund a task.
    /// @dev Any shortfall in the value sent is taken from the caller's free balance.
    /// @param taskId An ID that the caller has not used before.
    /// @param reward The escrowed reward, in wei.
    /// @param deadline Unix time after which the caller may reclaim the reward.
    function create(bytes32 taskId, uint96 reward, uint40 deadline) external payable;

    /// @notice Fund several tasks with the same reward and deadline.
    /// @param ids IDs that the caller has not used before.
    /// @param reward The reward per task, in wei.
    /// @param deadline Unix time after which the caller may reclaim the rewards.
    function createBatch(bytes32[] calldata ids, uint96 reward, uint40 deadline) external payable;

    /// @notice Settle an open task. Also allowed after its deadline.
    /// @param taskId The caller's task.
    /// @param assignee The payee. May be zero if `success` is false.
    /// @param output The sha2-256 digest of the result.
    /// @param success True to pay the assignee, false to refund the requester's balance.
    function complete(bytes32 taskId, address assignee, bytes32 output, bool success) external;

    /// @notice Settle several tasks. Consecutive items for one assignee are merged into one payment.
    /// @param completions The outcomes. Sort them by assignee to save gas.
    function completeBatch(Completion[] calldata completions) external;

    /// @notice Reclaim the rewards of open tasks whose deadlines have passed.
    /// @param ids The caller's tasks.
    function refund(bytes32[] calldata ids) external;

    /// @notice Lock collateral for workers, cancelling any pending exit.
    /// @param fundings The workers and amounts.
    function fund(Funding[] calldata fundings) external payable;

    /// @notice Redeem a voucher. Anyone may send it; only its worker is paid.
    /// @param voucher The voucher.
    function redeem(Voucher calldata voucher) external;

    /// @notice Redeem vouchers from any requesters. Those with nothing due are skipped. An invalid signature reverts
    /// the whole batch.
    /// @param vouchers The vouchers.
    function redeemBatch(Voucher[] calldata vouchers) external;

    /// @notice Pay the caller's workers without signatures. Advances `settled` just as a voucher does.
    /// @param settlements The workers and cumulative amounts.
    function settleBatch(Settlement[] calldata settlements) external;

    /// @notice Start reclaiming collateral. Channels that are empty or already exiting are skipped.
    /// @param workers The workers whose channels to exit.
    function startExit(address[] calldata workers) external;

    /// @notice Reclaim collateral after the delay. Empty channels are skipped.
    /// @param workers The workers whose channels to exit.
    function finishExit(address[] calldata workers) external;

    /// @notice As a worker, return the remaining collateral to a requester immediately.
    /// @param requester The requester.
    function release(address requester) external;

    /// @notice Return the time between `startExit` and the earliest `finishExit`, in seconds.
    /// @return The delay.
    function EXIT_DELAY() external view returns (uint40);

    /// @notice Return the amount that an account can withdraw.
    /// @param account The account.
    /// @return Its free balance, in wei.
    function balanceOf(address account) external view returns (uint256);

    /// @notice Return an escrowed task.
    /// @param requester The requester.
    /// @param taskId The task ID.
    /// @return The task, with state `None` if it does not exist.
    function taskOf(address requester, bytes32 taskId) external view returns (Task memory);

    /// @notice Return a payment channel.
    /// @param requester The requester.
    /// @param worker The worker.
    /// @return The channel.
    function channelOf(address requester, address worker) external view returns (Channel memory);

    /// @notice Return the digest that a requester signs for a voucher.
    /// @param requester The requester.
    /// @param worker The worker.
    /// @param cumulative The total ever owed, in wei.
    /// @param tasksRoot The hash chain over the tasks paid for.
    /// @return The EIP-712 digest.
    function voucherDigest(address requester, address worker, uint96 cumulative, bytes32 tasksRoot)
        external
        view
        returns (bytes32);
}
