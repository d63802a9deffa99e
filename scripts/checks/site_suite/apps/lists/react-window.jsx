import { List } from "react-window";
import { Row, items, render } from "./shared.jsx";

const Item = ({ index, style, ariaAttributes }) => <Row item={items[index]} style={style} {...ariaAttributes} />;
render(<List rowComponent={Item} rowCount={items.length} rowHeight={30} rowProps={{}} style={{ height: 500 }} />);
