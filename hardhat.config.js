import { fileURLToPath } from "node:url";

import ethers from "@nomicfoundation/hardhat-ethers";
import nodeTestRunner from "@nomicfoundation/hardhat-node-test-runner";

/** The allowed compiler warnings, as [code, path pattern]. */
const ALLOWED_WARNINGS = [
  // OpenZeppelin's reentrancy guard triggers solc's generic warning about transient storage.
  ["2394", /^npm\/@openzeppelin\//],
  // Test contracts embed the escrow's code and exceed the contract size limit.
  ["5574", /^project\/tests\//],
  // Hardhat's coverage instrumentation library.
  ["2424", /^__NomicFoundationCoverage-/],
];

/** Turns all other compiler warnings into errors. */
const warningsAreErrors = {
  id: "warnings-are-errors",
  hookHandlers: {
    solidity: async () => ({
      default: async () => ({
        async invokeSolc(context, compiler, input, config, next) {
          const output = await next(context, compiler, input, config);
          const isAllowed = (error) =>
            ALLOWED_WARNINGS.some(([code, path]) => error.errorCode === code && path.test(error.sourceLocation?.file));
          const errors = (output.errors ?? []).filter((error) => !isAllowed(error));
          return { ...output, errors: errors.map((error) => ({ ...error, type: "Error", severity: "error" })) };
        },
      }),
    }),
  },
};

export default {
  plugins: [ethers, nodeTestRunner, warningsAreErrors],
  solidity: {
    version: "0.8.37",
    // Use the compiler from npm, so that Hardhat does not download one.
    path: fileURLToPath(import.meta.resolve("solc/soljson.js")),
    settings: {
      // Runs on the Hardhat node (osaka) and on py-evm (prague) alike.
      evmVersion: "prague",
      optimizer: { enabled: true, runs: 200 },
    },
  },
  paths: { tests: { solidity: "./tests/contracts", nodejs: "./tests/contracts" } },
  test: {
    solidity: {
      // Hardhat's fixed default seed makes runs reproducible. Set FUZZ_SEED to try another.
      fuzz: { runs: 256, ...(process.env.FUZZ_SEED && { seed: process.env.FUZZ_SEED }) },
      invariant: { runs: 64, depth: 100, failOnRevert: true },
    },
  },
};
