import { useEffect, useState } from "react";
import { Virtuoso } from "react-virtuoso";
import { Row, load, render } from "./shared.jsx";

function List() {
  const [rows, setRows] = useState([]);
  const more = () => load(rows.length / 25).then(({ items }) => setRows([...rows, ...items]));
  useEffect(() => void more(), []);
  return (
    <Virtuoso
      style={{ height: 500 }}
      data={rows}
      endReached={more}
      itemContent={(_, item) => <Row item={item} style={{ height: 30 }} />}
    />
  );
}
render(<List />);
