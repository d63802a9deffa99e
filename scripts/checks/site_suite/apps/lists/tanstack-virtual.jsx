import { useWindowVirtualizer } from "@tanstack/react-virtual";
import { Row, items, render } from "./shared.jsx";

// The rows are taller than estimated, so the page grows as they are measured.
function List() {
  const list = useWindowVirtualizer({ count: items.length, estimateSize: () => 30 });
  const place = ({ start, index }) => ({
    position: "absolute",
    transform: `translateY(${start}px)`,
    height: 25 + (index % 4) * 15,
  });
  return (
    <div style={{ height: list.getTotalSize(), position: "relative" }}>
      {list.getVirtualItems().map((row) => (
        <Row
          key={row.key}
          item={items[row.index]}
          data-index={row.index}
          ref={list.measureElement}
          style={place(row)}
        />
      ))}
    </div>
  );
}
render(<List />);
